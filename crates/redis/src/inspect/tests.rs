use std::collections::BTreeMap;

use replication::command::Change;

use super::*;
use crate::test_server::Server;

const NO_BYTE_LIMIT: usize = 1 << 20;

/// Returns a command with one group of arguments for each number.
fn repeat(start: &str, numbers: std::ops::Range<usize>, arguments: fn(usize) -> String) -> String {
    format!("{start} {}", numbers.map(arguments).collect::<Vec<_>>().join(" "))
}

/// Writes the keys `hash`, `list`, `set` and `zset`, each with `len` elements.
fn fill(server: &mut Server, len: usize) {
    server.send(&repeat("hset hash", 0..len, |number| format!("f{number:04} v{number}")));
    server.send(&repeat("rpush list", 0..len, |number| format!("e{number}")));
    server.send(&repeat("sadd set", 0..len, |number| format!("m{number}")));
    server.send(&repeat("zadd zset", 0..len, |number| format!("{}.5 m{number}", number % 7)));
}

fn text(element: &Element) -> String {
    let mut parts: Vec<String> = element.id.iter().cloned().collect();
    let fields = element.fields.iter().flat_map(|(name, value)| [name, value]);
    for part in
        [&element.field, &element.member, &element.value].into_iter().flatten().chain(fields)
    {
        parts.push(String::from_utf8_lossy(part).into_owned());
    }
    parts.extend(element.score.clone());
    parts.join(" ")
}

fn texts(elements: &[Element]) -> Vec<String> {
    elements.iter().map(text).collect()
}

fn sorted(mut texts: Vec<String>) -> Vec<String> {
    texts.sort();
    texts
}

/// Reads all pages, and calls `between` after each but the last.
fn read_all(
    server: &mut Server,
    key: &str,
    limits: PageLimits,
    mut between: impl FnMut(&mut Server),
) -> Vec<String> {
    let mut found = Vec::new();
    let mut cursor = None;
    loop {
        let page = read_page(&mut server.store, key.as_bytes(), cursor.as_deref(), limits).unwrap();
        assert!((1..=limits.elements).contains(&page.elements.len()), "{page:?}");
        found.extend(texts(&page.elements));
        cursor = page.cursor;
        if cursor.is_none() {
            return found;
        }
        between(server);
    }
}

/// Runs a pipeline as one log entry, and returns the changes of each header in it by key.
fn changes_of(server: &mut Server, commands: &str) -> BTreeMap<String, ElementChanges> {
    changes_within(server, commands, usize::MAX)
}

fn changes_within(
    server: &mut Server,
    commands: &str,
    max_bytes: usize,
) -> BTreeMap<String, ElementChanges> {
    server.input.extend(format!("multi\n{}\nexec\n", commands.replace(';', "\n")).as_bytes());
    let mut logged = Vec::new();
    while let Some(batch) =
        server.session.next_batch(&mut server.input, &mut crate::test_server::Tokens)
    {
        let output = batch.run(0, &mut server.store, &server.shared);
        assert_eq!((output.count, output.errors), (batch.names().len(), Vec::new()));
        logged.extend(output.changes);
    }
    let mut entry = EntryChanges::new(&logged, max_bytes);
    let mut changes = BTreeMap::new();
    for change in &logged {
        if let Change::Put { key, value, content_type: Some(content_type), .. } = change
            && header_type_name(content_type).is_some()
        {
            let name = String::from_utf8_lossy(&key[1..]).into_owned();
            changes.insert(name, entry.of_header(content_type, value).unwrap());
        }
    }
    server.store.apply(logged);
    changes
}

#[test]
fn assembled_value_equals_that_of_release_without_elements() {
    let mut released = Server::new();
    released.store.has_old_members = true;
    let mut server = Server::new();
    fill(&mut released, 700);
    fill(&mut server, 700);
    for key in ["hash", "list", "set", "zset"] {
        let stored_key = Bytes::from(format!("k{key}"));
        let expected = released.records()[&stored_key].clone();
        let header_type = server.records()[&stored_key].content_type.clone().unwrap();
        assert_eq!(header_type_name(&header_type).map(compact_content_type), expected.content_type);

        let mut read = |max_bytes| read_compact_value(&mut server.store, key.as_bytes(), max_bytes);
        assert_eq!(read(expected.value.len()).unwrap().as_ref(), Some(&expected.value), "{key}");
        for max_bytes in [0, expected.value.len() / 2, expected.value.len() - 1] {
            assert_eq!(read(max_bytes), Ok(None), "{key} in {max_bytes} bytes");
        }
    }
}

#[test]
fn pages_have_same_elements_in_both_forms() {
    let mut compact = Server::new();
    compact.store.has_old_members = true;
    let mut large = Server::new();
    fill(&mut compact, 300);
    fill(&mut large, 300);
    for key in ["hash", "list", "set", "zset"] {
        let whole = read_all(&mut compact, key, PageLimits::new(300, NO_BYTE_LIMIT), |_| ());
        assert_eq!(whole.len(), 300);
        for limits in [PageLimits::new(1, NO_BYTE_LIMIT), PageLimits::new(100, 500)] {
            let paged = read_all(&mut large, key, limits, |_| ());
            assert_eq!(paged, read_all(&mut compact, key, limits, |_| ()), "{key}");
            assert_eq!(sorted(paged), sorted(whole.clone()), "{key}");
        }
    }
}

#[test]
fn unchanged_elements_appear_once_while_collection_is_converted() {
    for (key, add, remove) in [
        ("hash", "hset hash new# 1", "hdel hash new#"),
        ("zset", "zadd zset 0 new#", "zrem zset new#"),
    ] {
        let mut server = Server::new();
        fill(&mut server, 100);
        let limits = PageLimits::new(10, NO_BYTE_LIMIT);
        let expected = sorted(read_all(&mut server, key, limits, |_| ()));
        let mut added = 0;
        let mut found = read_all(&mut server, key, limits, |server| {
            for _ in 0..10 {
                server.send(&add.replace('#', &added.to_string()));
                added += 1;
            }
            server.send(&remove.replace('#', &(added / 2).to_string()));
        });
        found.retain(|element| !element.starts_with("new"));
        assert_eq!(sorted(found), expected, "{key}");
        let content_type = server.records()[format!("k{key}").as_bytes()].content_type.as_deref();
        assert_eq!(content_type.and_then(header_type_name), Some(key));
    }
}

#[test]
fn long_members_with_common_start_have_short_cursors() {
    let mut server = Server::new();
    let members: Vec<String> =
        (10..30).map(|number| format!("{}{number}", "x".repeat(2000))).collect();
    for member in &members {
        server.call(&["zadd", "zset", "1", member]);
    }
    let limits = PageLimits::new(3, NO_BYTE_LIMIT);
    let cursor = read_page(&mut server.store, b"zset", None, limits).unwrap().cursor;
    assert!(cursor.unwrap().len() < 300);
    let expected: Vec<String> = members.iter().map(|member| format!("{member} 1")).collect();
    assert_eq!(read_all(&mut server, "zset", limits, |_| ()), expected);
}

#[test]
fn elements_of_maximum_size_fit_into_pages() {
    let mut server = Server::new();
    for number in 0..9 {
        let element = format!("{number}{}", "x".repeat(crate::MAX_VALUE_BYTES - 1));
        assert_eq!(server.call(&["rpush", "list", &element]), format!(":{}", number + 1));
    }
    let page = read_page(&mut server.store, b"list", None, PageLimits::new(100, 1000)).unwrap();
    assert_eq!((page.length, page.elements.len(), page.cursor.is_some()), (9, 1, true));
}

#[test]
fn string_and_foreign_cursor_are_rejected() {
    let mut server = Server::new();
    fill(&mut server, 200);
    server.send("set string 1; xadd stream 1-1 a b; xadd stream 1-2 a b");
    let limits = PageLimits::new(1, NO_BYTE_LIMIT);
    let mut read =
        |key: &[u8], cursor: Option<&[u8]>| read_page(&mut server.store, key, cursor, limits);
    for key in [&b"string"[..], b"missing", b"\xffdb99/key"] {
        assert_eq!(read(key, None).unwrap_err(), PageError::NotCollection);
    }
    let keys = [&b"hash"[..], b"list", b"zset", b"stream"];
    for key in keys {
        let cursor = read(key, None).unwrap().cursor.unwrap();
        for other in keys.into_iter().filter(|other| *other != key) {
            assert_eq!(read(other, Some(&cursor)).unwrap_err(), PageError::InvalidCursor);
        }
        // The last one would make a scan read the pages of a tree.
        for invalid in [&b""[..], &[&cursor[..], b"x"].concat(), b"\x00\x00", b"\x00\x01p"] {
            assert_eq!(read(key, Some(invalid)).unwrap_err(), PageError::InvalidCursor);
        }
    }
}

#[test]
fn stream_pages_continue_after_trimming_and_first_has_groups() {
    let mut server = Server::new();
    for number in 1..=250 {
        server.send(&format!("select 2; xadd events {number}-0 n {number}"));
    }
    server.send(
        "xgroup create events workers 0; xreadgroup group workers ada count 30 streams events >",
    );
    server.send("xack events workers 1-0; xdel events 250-0");
    let limits = PageLimits::new(100, NO_BYTE_LIMIT);
    let key = b"\xffdb2/events";
    let first = read_page(&mut server.store, key, None, limits).unwrap();
    assert_eq!((first.type_name, first.length), ("stream", 249));
    assert_eq!(text(&first.elements[99]), "100-0 n 100");
    let workers = GroupSummary {
        name: "workers".into(),
        last_delivered_id: "30-0".into(),
        consumers: 1,
        pending: 29,
        lag: 219,
    };
    let summary = StreamSummary { last_id: "250-0".into(), group_count: 1, groups: vec![workers] };
    assert_eq!(first.stream, Some(summary));

    server.send("xtrim events minid 50");
    let second = read_page(&mut server.store, key, first.cursor.as_deref(), limits).unwrap();
    assert_eq!(text(&second.elements[0]), "101-0 n 101");
    assert_eq!(second.stream.unwrap().groups, []);
}

#[test]
fn entry_with_several_collections_reports_each_under_its_key() {
    let mut server = Server::new();
    fill(&mut server, 200);
    let commands = "hset hash a 1; hdel hash f0001; sadd set b; zadd zset 9 m1; zrem zset m2; \
                    rpush list c; lpop list";
    let changes = changes_of(&mut server, commands);
    let summary = |key: &str| {
        let change = &changes[key];
        assert!(!change.is_replaced && !change.is_truncated, "{key}");
        let written = texts(&change.written).join(",");
        (change.length, written, texts(&change.removed).join(","), change.is_complete)
    };
    assert_eq!(summary("hash"), (200, "a 1".into(), "f0001".into(), true));
    assert_eq!(summary("set"), (201, "b".into(), String::new(), true));
    assert_eq!(summary("zset"), (199, "m1 9".into(), "m2".into(), true));
    assert_eq!(summary("list"), (200, "c".into(), String::new(), false));
}

#[test]
fn conversion_is_complete_replacement_unless_truncated() {
    let mut server = Server::new();
    fill(&mut server, 128);
    let converted = &changes_of(&mut server, "sadd set new")["set"];
    assert!(converted.is_replaced && converted.is_complete);
    assert_eq!(converted.written.len(), 129);
    let truncated = &changes_within(&mut server, "hset hash new 1", 1000)["hash"];
    assert!(truncated.is_replaced && truncated.is_truncated && !truncated.is_complete);
    assert!(truncated.written.len() < 30);
}

#[test]
fn removal_that_entry_does_not_name_makes_change_incomplete() {
    let mut server = Server::new();
    fill(&mut server, 200);
    let long = "x".repeat(100);
    let added = &changes_of(&mut server, &format!("sadd set {long}"))["set"];
    assert_eq!((texts(&added.written), added.is_complete), (vec![long.clone()], true));
    let removed = &changes_of(&mut server, &format!("srem set {long}"))["set"];
    assert_eq!((removed.length, removed.removed.len(), removed.is_complete), (200, 0, false));
}

#[test]
fn new_key_does_not_reveal_elements_that_were_removed_under_old_one() {
    let mut server = Server::new();
    fill(&mut server, 200);
    let renamed = &changes_of(&mut server, "hdel hash f0001; rename hash public")["public"];
    assert_eq!(*renamed, ElementChanges { length: 199, is_replaced: true, ..Default::default() });

    // The copy includes the records that the sweep has not deleted yet.
    server.send("ltrim list -2 -1");
    let copied = &changes_of(&mut server, "copy list other")["other"];
    assert_eq!(texts(&copied.written), ["e198", "e199"]);
}

#[test]
fn new_list_and_stream_are_complete_and_in_order() {
    let mut server = Server::new();
    let list = &changes_of(&mut server, &repeat("lpush list", 0..200, |number| number.to_string()))
        ["list"];
    assert_eq!(
        (list.is_complete, list.written[1].index, text(&list.written[1])),
        (true, Some(1), "198".into())
    );

    let appends: Vec<String> =
        (1..=250).map(|number| format!("xadd events {number}-0 n 1")).collect();
    let stream = &changes_of(&mut server, &appends.join(";"))["events"];
    assert!(stream.is_replaced && stream.is_complete);
    assert_eq!(
        texts(&stream.written),
        Vec::from_iter((1..=250).map(|number| format!("{number}-0 n 1")))
    );

    for (key, change) in changes_of(&mut server, "rename list a; rename events b") {
        assert!(change.is_replaced && !change.is_complete && change.written.is_empty(), "{key}");
    }
}

#[test]
fn stream_change_has_new_entries_and_group_change_has_no_header() {
    let mut server = Server::new();
    let created = &changes_of(&mut server, "xadd events 1-0 n 1")["events"];
    assert_eq!((texts(&created.written), created.is_replaced), (vec!["1-0 n 1".into()], true));
    let grown = &changes_of(&mut server, "xgroup create events g 0; xadd events 2-0 n 2")["events"];
    assert_eq!(
        (texts(&grown.written).join(","), grown.is_replaced),
        ("1-0 n 1,2-0 n 2".into(), true)
    );
    let added = &changes_of(&mut server, "xadd events maxlen 1 3-0 n 3")["events"];
    assert_eq!((texts(&added.written), added.length), (vec!["3-0 n 3".into()], 1));
    assert!(!added.is_replaced && !added.is_complete);
    assert_eq!(changes_of(&mut server, "xreadgroup group g ada streams events >").len(), 0);
}
