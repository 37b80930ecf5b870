//! Examples of selectors, their limits, and comparisons with naive models.

use proptest::prelude::*;

use super::like::{MAX_MASKED_CHARS, Pattern};
use super::parse::parse;
use super::{MAX_SELECTOR_BYTES, MAX_SELECTOR_DEPTH, SelectorError};
use crate::routing::{Arguments, Float, Value};

pub(super) fn headers() -> Arguments {
    Arguments::from_iter([
        ("n", Value::Integer(7)),
        ("max", Value::Integer(i64::MAX)),
        ("half", Value::Float(Float::new(0.5))),
        ("nan", Value::Float(Float::new(f64::NAN))),
        ("debt", Value::Decimal { scale: 1, digits: (-15_i32).cast_unsigned() }),
        ("s", Value::from("gr\u{fc}n \"50%\"\n")),
        ("yes", Value::Bool(true)),
        ("void", Value::Null),
        ("list", Value::List(Vec::new())),
    ])
}

/// Evaluates a term in which `$name$` stands for a header.
fn truth(term: &str) -> Option<bool> {
    let mut text = String::new();
    for (index, part) in term.split('$').enumerate() {
        if index.is_multiple_of(2) {
            text.push_str(part);
        } else {
            text.push_str(&format!("{{'ident',<<\"{part}\">>}}"));
        }
    }
    text.push('.');
    parse(&text).unwrap_or_else(|error| panic!("{text}: {error}")).truth(&headers())
}

#[test]
fn true_selectors_match() {
    for term in [
        "$yes$",
        "{ 'or' , false , { ident , <<\"yes\">> } }",
        "{'or',$missing$,'true'}",
        "{'=',$n$,7.0}",
        "{'=',{'/',$n$,2},3.5}",
        "{'=',{'-',$half$},-5.0E-1}",
        "{'=',$debt$,-1.5}",
        "{'>',{'+',$max$,1},$max$}",
        "{'>',{'*',$max$,{'*',$max$,$max$}},1.0E56}",
        "{'<',$max$,9.223372036854775807E18}",
        "{'>',{'/',1,0},$max$}",
        "{'<',{'/',-1,0},0}",
        "{'<>',$n$,<<\"7\">>}",
        "{'between',$n$,7,7.5}",
        "{'not_between',$n$,{range,8,$missing$}}",
        "{'is_null',$void$}",
        "{'not_null',$list$}",
        "{'not_null',$nan$}",
        "{'in',$s$,[<<\"z\">>,<<>>,<<\"gr\u{fc}n \\\"50%\\\"\n\">>]}",
        "{'not_in',$n$,[<<\"7\">>]}",
        "{'like',$s$,<<\"gr_n %0!%%\">>,<<\"!\">>}",
        "{'not_like',$s$,<<\"gr.n%\">>,'no_escape'}",
    ] {
        assert_eq!(truth(term), Some(true), "{term}");
    }
}

#[test]
fn false_selectors_do_not_match() {
    for term in [
        "{'and',$missing$,false}",
        "{'=',$n$,<<\"7\">>}",
        "{'>',$s$,1}",
        "{'<=',$s$,1}",
        "{'=',$nan$,$nan$}",
        "{'=',9007199254740993,9007199254740992.0}",
        "{'in',$s$,[]}",
        "{'like',$n$,<<\"%\">>,no_escape}",
    ] {
        assert_eq!(truth(term), Some(false), "{term}");
    }
}

#[test]
fn missing_header_and_undefined_arithmetic_are_unknown() {
    for term in [
        "7",
        "{'not',$missing$}",
        "{'not',$n$}",
        "{'and',true,$missing$}",
        "{'<>',$missing$,1}",
        "{'=',$void$,$void$}",
        "{'=',{'/',0,0},1}",
        "{'=',{'+',$s$,1},1}",
        "{'between',$n$,1,$missing$}",
        "{'not_in',$missing$,[<<\"a\">>]}",
        "{'not_like',$missing$,<<\"a\">>,'no_escape'}",
    ] {
        assert_eq!(truth(term), None, "{term}");
    }
}

#[test]
fn syntax_error_names_expectation_and_position() {
    for (text, message) in [
        ("", "a tuple, a string, a number or a boolean at byte 0"),
        ("price > 10", "a tuple, a string, a number or a boolean at byte 0"),
        ("true", "`.` at byte 4"),
        ("true. true.", "the end at byte 5"),
        ("{'xor',true,true}.", "an operator at byte 1"),
        ("{'and',true}.", "`,` at byte 11"),
        ("{'*',1}.", "a second operand at byte 6"),
        ("{'in',1,[1]}.", "`<<` at byte 9"),
        ("{'like',1,<<>>,<<\"ab\">>}.", "one escape character or no_escape at byte 15"),
        ("<<\"open", "an escape sequence or the end of the string at byte 7"),
        ("9223372036854775808.", "a 64-bit number at byte 0"),
        ("1.0E999.", "a 64-bit number at byte 0"),
    ] {
        let error = parse(text).unwrap_err().to_string();
        assert_eq!(error, format!("expected {message} of the Erlang term"), "{text}");
    }
}

#[test]
fn long_chain_and_long_list_are_within_limits() {
    let nest = |rest, number| format!("{{'or',{{'=',$n$,{number}}},{rest}}}");
    assert_eq!(truth(&(7..1_000).fold("false".to_owned(), nest)), Some(true));
    assert_eq!(truth(&(8..1_000).fold("false".to_owned(), nest)), Some(false));
    let ids: Vec<_> = (0..1_000).map(|number| format!("<<\"{number:036}\">>")).collect();
    assert_eq!(truth(&format!("{{'in',{},[{}]}}", ids[500], ids.join(","))), Some(true));
}

#[test]
fn selector_beyond_limit_is_rejected() {
    let nested = |depth| format!("{}true{}", "{'and',".repeat(depth), ",true}".repeat(depth));
    assert_eq!(truth(&nested(MAX_SELECTOR_DEPTH)), Some(true));
    assert_eq!(parse(&nested(MAX_SELECTOR_DEPTH + 1)).unwrap_err(), SelectorError::TooDeep);
    let large = " ".repeat(MAX_SELECTOR_BYTES + 1);
    assert_eq!(parse(&large).unwrap_err(), SelectorError::TooLarge(large.len()));
    let like = |len| format!("{{'like',<<>>,<<\"%{}%\">>,no_escape}}.", "_".repeat(len));
    assert!(parse(&like(MAX_MASKED_CHARS)).is_ok());
    assert_eq!(parse(&like(MAX_MASKED_CHARS + 1)).unwrap_err(), SelectorError::LongPattern);
}

/// A backtracking matcher would not finish for the text that does not match.
#[test]
fn pattern_with_many_wildcards_is_matched_without_backtracking() {
    let pattern = Pattern::new(&format!("{}%b%", "%a_".repeat(500)), None).unwrap();
    let text = "a".repeat(50_000);
    assert!(!pattern.matches(&text));
    assert!(pattern.matches(&format!("{text}b")));
}

/// Matches by backtracking, with `!` as the escape character.
fn naive_like(pattern: &[char], text: &[char]) -> bool {
    match pattern {
        [] => text.is_empty(),
        ['!', escaped, rest @ ..] => text.first() == Some(escaped) && naive_like(rest, &text[1..]),
        ['%', rest @ ..] => (0..=text.len()).any(|skipped| naive_like(rest, &text[skipped..])),
        ['_', rest @ ..] => !text.is_empty() && naive_like(rest, &text[1..]),
        [literal, rest @ ..] => text.first() == Some(literal) && naive_like(rest, &text[1..]),
    }
}

/// A term with its value, which is `None` for unknown.
type Modelled<T> = (String, Option<T>);

/// Generates arithmetic on numbers that are exact in floating point.
fn number() -> impl Strategy<Value = Modelled<f64>> {
    let leaf = prop_oneof![
        4 => (-3..9_i32).prop_map(|number| (number.to_string(), Some(f64::from(number)))),
        1 => Just(("$n$".to_owned(), Some(7.0))),
        1 => Just(("$half$".to_owned(), Some(0.5))),
        1 => Just(("$missing$".to_owned(), None::<f64>)),
    ];
    leaf.prop_recursive(2, 8, 2, |inner| {
        (0..3_usize, inner.clone(), inner).prop_map(|(operator, (left, a), (right, b))| {
            let value = a.zip(b).map(|(a, b): (f64, f64)| [a + b, a - b, a * b][operator]);
            (format!("{{'{}',{left},{right}}}", ["+", "-", "*"][operator]), value)
        })
    })
}

/// Generates conditions. Their values are those of Kleene's logic: 0 is false, 1 is unknown and 2 is
/// true, so that `AND` is the minimum and `OR` is the maximum.
fn condition() -> impl Strategy<Value = (String, u8)> {
    let level = |truth: Option<bool>| truth.map_or(1, |flag| 2 * u8::from(flag));
    let comparison = (0..6_usize, number(), number());
    let comparison = comparison.prop_map(move |(operator, (left, a), (right, b))| {
        let truth = a.zip(b).map(|(a, b)| [a == b, a != b, a < b, a <= b, a > b, a >= b][operator]);
        let operator = ["=", "<>", "<", "<=", ">", ">="][operator];
        (format!("{{'{operator}',{left},{right}}}"), level(truth))
    });
    let between = (number(), number(), number());
    let between = between.prop_map(move |((tested, x), (low, a), (high, b))| {
        let is_above = level(x.zip(a).map(|(x, a)| x >= a));
        let is_below = level(x.zip(b).map(|(x, b)| x <= b));
        (format!("{{'between',{tested},{low},{high}}}"), is_above.min(is_below))
    });
    let null_test = number().prop_map(move |(tested, value)| {
        (format!("{{'is_null',{tested}}}"), level(Some(value.is_none())))
    });
    prop_oneof![comparison, between, null_test].prop_recursive(5, 32, 2, |inner| {
        (0..3_u8, inner.clone(), inner).prop_map(|(operator, (left, a), (right, b))| match operator
        {
            0 => (format!("{{'and',{left},{right}}}"), u8::min(a, b)),
            1 => (format!("{{'or',{left},{right}}}"), u8::max(a, b)),
            _ => (format!("{{'not',{left}}}"), 2 - a),
        })
    })
}

proptest! {
    #[test]
    fn condition_has_value_of_model((term, level) in condition()) {
        prop_assert_eq!(truth(&term), [Some(false), None, Some(true)][usize::from(level)]);
    }

    #[test]
    fn like_matches_as_backtracking_does(
        pattern in "[a\u{fc}%%_!]{0,7}",
        texts in proptest::collection::vec("[a\u{fc}%]{0,7}", 30),
    ) {
        let compiled = Pattern::new(&pattern, Some('!')).unwrap();
        let pattern: Vec<char> = pattern.chars().collect();
        for text in texts {
            let expected = naive_like(&pattern, &text.chars().collect::<Vec<_>>());
            prop_assert_eq!(compiled.matches(&text), expected, "{}", text);
        }
    }
}
