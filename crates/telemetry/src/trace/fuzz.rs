//! Fuzz test of the `traceparent` parser.

use sim::given_anything;

use super::TraceContext;

const PARTS: &[&str] = &[
    "00",
    "01",
    "ff",
    "-",
    "0af7651916cd43dd8448eb211c80319c",
    "b7ad6b7169203331",
    "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
    "00000000000000000000000000000000",
    "A",
];

given_anything! {
    parsed_traceparent_round_trips: context, PARTS;
}

fn context(text: &[u8]) {
    let Ok(context) = TraceContext::parse(text) else { return };
    assert_eq!(context.to_string().parse(), Ok(context));
}
