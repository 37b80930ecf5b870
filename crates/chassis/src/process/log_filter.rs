//! Keeps a `log.level` working that names a module which has since moved into another crate.

use erased::SortErased as _;

use crate::config::MovedModule;

/// Returns `filter` with an additional directive for the current path of each moved module that it
/// names.
pub(super) fn with_current_paths(filter: &str, moved_modules: &[MovedModule]) -> String {
    let mut directives: Vec<(&str, &str)> =
        filter.split(',').filter_map(|directive| directive.split_once('=')).collect();
    // Of two directives for one target, the later applies, so the more specific one must follow.
    directives.sort_erased_by_key(|(target, _)| target.len());

    let mut extended = String::new();
    for (target, level) in directives {
        for moved in moved_modules {
            if let Some(submodule) = target.strip_prefix(moved.former) {
                extended.push_str(&format!("{}{submodule}={level},", moved.current));
            } else if target.contains("::") && moved.former.starts_with(target) {
                // The target is a former parent of the module. The name of a crate needs no such
                // directive, because it is also a prefix of the names of its internal crates.
                extended.push_str(&format!("{}={level},", moved.current));
            }
        }
    }
    // A directive that the operator has written for a current path takes precedence.
    extended + filter
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOVED: &[MovedModule] = &[
        MovedModule::new("shop::", "shop_core::"),
        MovedModule::new("shop::handlers::mail", "shop_mail"),
    ];

    #[test]
    fn directive_for_former_path_also_names_current_path() {
        for (filter, added) in [
            ("info", ""),
            ("info,hyper=warn,shop=debug", ""),
            ("info,shop::orders=debug", "shop_core::orders=debug,"),
            ("shop::handlers=warn", "shop_core::handlers=warn,shop_mail=warn,"),
            (
                "shop::handlers::mail::send=off",
                "shop_core::handlers::mail::send=off,shop_mail::send=off,",
            ),
        ] {
            assert_eq!(with_current_paths(filter, MOVED), format!("{added}{filter}"));
        }
    }

    #[test]
    fn directive_for_moved_module_follows_that_of_its_former_parent() {
        let filter = "shop::handlers::mail=debug,shop::handlers=warn";
        let expected = format!("shop_mail=warn,shop_mail=debug,{filter}");
        assert_eq!(with_current_paths(filter, &MOVED[1..]), expected);
    }
}
