//! Macros that declare facades, so that a conversion cannot omit a field.

/// Declares structs as `pub struct Released => Settings { fields }`, each as a facade over the
/// fields of the same names. `Released: Default` also takes the defaults from `Settings`.
#[doc(hidden)]
#[macro_export]
macro_rules! facades {
    ($(
        $(#[$($attribute:tt)*])*
        pub struct $name:ident $(: $default:ident)? => $settings:ty {
            $($(#[$($field_attribute:tt)*])* pub $field:ident: $type:ty,)*
        }
    )*) => {$(
        $(#[$($attribute)*])*
        pub struct $name {$(
            /// See the settings reference in `docs/reference`.
            $(#[$($field_attribute)*])*
            pub $field: $type,
        )*}

        impl $crate::config::facade::Facade<$settings> for $name {
            fn read(settings: &$settings) -> Self {
                Self { $($field: $crate::config::facade::Facade::read(&settings.$field),)* }
            }

            fn write(&self, settings: &mut $settings) {
                $($crate::config::facade::Facade::write(&self.$field, &mut settings.$field);)*
            }
        }

        $(impl $default for $name {
            fn default() -> Self {
                $crate::config::facade::Facade::read(&<$settings>::default())
            }
        })?
    )*};
}

/// Implements `ServiceConfig` for a released `Config` by delegation to the service's `Settings`.
#[doc(hidden)]
#[macro_export]
macro_rules! service_facade {
    ($config:ident => $settings:ident) => {
        const _: () = {
            use $crate::auth::Rule;
            use $crate::config::facade::{Facade, HasFacade};
            use $crate::config::{Extensions, IneffectiveSetting, Listener, ServiceSettings as _};

            impl HasFacade for $settings {
                type Config = $config;

                fn base_mut(&mut self) -> &mut $crate::config::BaseSettings {
                    &mut self.base
                }
            }

            impl $crate::ServiceConfig for $config {
                const SERVICE: &'static str = $settings::SERVICE;
                const HELP: &'static str = $settings::HELP;
                const READY: &'static str = $settings::READY;
                const WRITES_IN_BURSTS: bool = $settings::WRITES_IN_BURSTS;
                const PROXY: bool = $settings::PROXY;
                const STATEFUL: bool = $settings::STATEFUL;
                const MAX_NODE_BYTES: usize = $settings::MAX_NODE_BYTES;
                const FORCE_NEW_CLUSTER: bool = $settings::FORCE_NEW_CLUSTER;
                const RULES: &'static [Rule] = $settings::RULES;

                fn subcommands() -> Vec<$crate::config::facade::Command> {
                    $settings::subcommands()
                }

                fn base(&self) -> &$crate::Base {
                    &self.base
                }

                fn auth(&self) -> $crate::config::Auth {
                    Facade::read(&self.over($settings::default()).auth())
                }

                fn listeners(&self, extensions: &Extensions) -> Vec<Listener> {
                    // `validate_extensions` reports the error.
                    $settings::from_facade(self, extensions).unwrap_or_default().listeners()
                }

                fn browser_rules(&self) -> $crate::browser::Rules {
                    self.over($settings::default()).browser_rules()
                }

                fn meta(&self) -> std::collections::BTreeMap<String, String> {
                    self.over($settings::default()).meta()
                }

                fn ineffective_settings(&self) -> Vec<IneffectiveSetting> {
                    self.over($settings::default()).ineffective_settings()
                }

                fn validate(&self) -> Result<(), String> {
                    self.over($settings::default()).validate()
                }

                fn check_files(&self) -> Result<(), $crate::StartError> {
                    self.over($settings::default()).check_files()
                }

                fn default_extensions() -> Extensions {
                    $settings::default_extensions()
                }

                fn validate_extensions(&self, extensions: &Extensions) -> Result<(), String> {
                    $settings::from_facade(self, extensions)?.validate()
                }
            }
        };
    };
}
