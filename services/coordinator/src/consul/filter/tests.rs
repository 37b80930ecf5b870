use proptest::prelude::*;
use serde_json::{Value, json};

use super::{Filter, Shape};

const SHAPE: Shape = Shape::Struct(&[
    ("ID", Shape::Text),
    ("Kind", Shape::Text),
    ("Port", Shape::Number),
    ("On", Shape::Bool),
    ("Tags", Shape::List(&Shape::Text)),
    ("Meta", Shape::Map(&Shape::Text)),
    ("Checks", Shape::List(&Shape::Struct(&[("Status", Shape::Text)]))),
]);

fn elements() -> [Value; 2] {
    let checks = json!([{"Status": "passing"}, {"Status": "critical"}]);
    [
        json!({"ID": "a", "Port": 80, "On": true, "Tags": ["x"], "Meta": {"v": "1", "a.b": ""}, "Checks": checks}),
        json!({"ID": "b", "Port": 81, "On": false, "Tags": [], "Meta": {}, "Checks": [{"Status": "passing"}]}),
    ]
}

/// Returns the IDs of the matching elements.
fn select(text: &str) -> Result<String, String> {
    let filter = Filter::parse(text, SHAPE)?;
    let matching = elements().into_iter().filter(|element| filter.matches(element));
    Ok(matching.map(|element| element["ID"].as_str().unwrap().to_owned()).collect())
}

#[test]
fn each_operator_selects_expected_elements() {
    for (text, expected) in [
        ("ID==a", "a"),
        (r#"ID != "a""#, "b"),
        (r#"Port == "81""#, "b"),
        ("On == true", "a"),
        (r#"Kind == """#, "ab"),
        ("x in Tags", "a"),
        ("Tags not contains `x`", "b"),
        ("v not in Meta", "b"),
        ("Meta.v != 1", "b"),
        (r#"Meta["a.b"] == """#, "a"),
        (r#""/Meta/v" == 1"#, "a"),
        ("Tags is empty", "b"),
        ("Meta is not empty", "a"),
        (r#"ID matches "^[b-z]$""#, "b"),
        ("Checks.Status == critical", "a"),
        ("Checks.Status != passing", "a"),
        ("not Checks.Status == critical", "b"),
        ("ID == a or ID == b and Port == 1", "a"),
        ("not (ID == a or ID == b) or not ID == a", "b"),
    ] {
        assert_eq!(select(text).as_deref(), Ok(expected), "{text}");
    }
}

#[test]
fn invalid_filter_is_rejected_with_its_mistake() {
    for (text, expected) in [
        (" ", "expected a selector"),
        ("Id == a", r#"Selector "Id" is not valid"#),
        ("ID.x == a", "is not valid"),
        ("Tags == a", "Invalid match operator"),
        ("Port == x", "not an integer"),
        ("Port > 1", "unexpected '>'"),
        ("ID == a AND ID == b", "found `AND`"),
        ("(ID == a", "expected `)`"),
        (r#"ID == "a"#, "no closing quote"),
        ("ID matches `(`", "invalid regular expression"),
        ("ID matches `(a{1000}){1000}`", "invalid regular expression"),
        (&"(".repeat(5000), "nested deeper"),
        (&"not ".repeat(2000), "nested deeper"),
        (&["ID matches a"; 9].join(" or "), "more than 8"),
        (&"x".repeat(9000), "longer than"),
    ] {
        let error = select(text).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

/// Generates a valid filter with its result for the two elements.
fn expression() -> impl Strategy<Value = (String, [bool; 2])> {
    let leaves =
        [("ID == a", [true, false]), ("Tags is empty", [false, true]), ("Port != 1", [true; 2])];
    let leaf =
        prop::sample::select(leaves.to_vec()).prop_map(|(text, holds)| (text.to_owned(), holds));
    leaf.prop_recursive(6, 32, 2, |inner| {
        (inner.clone(), inner, 0..3).prop_map(|((a, x), (b, y), operator)| match operator {
            0 => (format!("not {a}"), x.map(|holds| !holds)),
            1 => (format!("({a} and {b})"), [x[0] && y[0], x[1] && y[1]]),
            _ => (format!("({a} or {b})"), [x[0] || y[0], x[1] || y[1]]),
        })
    })
}

proptest! {
    #[test]
    fn generated_filter_agrees_with_model((text, expected) in expression()) {
        let filter = Filter::parse(&text, SHAPE).unwrap();
        prop_assert_eq!(elements().map(|element| filter.matches(&element)), expected);
    }

    #[test]
    fn damaged_filter_is_rejected_or_consistent(
        (mut text, _) in expression(),
        at in any::<prop::sample::Index>(),
        fragment in prop::sample::select(FRAGMENTS),
    ) {
        text.insert_str(at.index(text.len()), fragment);
        complements_its_negation(&text);
    }
}

const FRAGMENTS: &[&str] = &[
    "ID ",
    "Port ",
    "Tags ",
    "Meta",
    "Checks.Status ",
    ".v ",
    "[",
    "]",
    "(",
    ")",
    "== ",
    "!= ",
    "in ",
    "not ",
    "is empty ",
    "and ",
    "or ",
    "matches ",
    "contains ",
    "\"",
    "`",
    "\"a\" ",
    "\"/",
    "\\",
    "1 ",
    "ID == a ",
    "x in Tags ",
];

sim::given_anything! {
    arbitrary_filter_is_rejected_or_consistent: complements_its_negation, FRAGMENTS;
}

fn complements_its_negation(text: &str) {
    let Ok(selected) = select(text) else { return };
    match select(&format!("not ({text})")) {
        Ok(others) => assert_eq!(selected.len() + others.len(), 2, "{text}"),
        Err(error) => {
            assert!(error.contains("deeper") || error.contains("longer"), "{text}: {error}")
        }
    }
}
