//! The limits and the isolation of scripts. `scripts/test-redis` compares their results with Redis.

use std::time::Duration;

use crate::test_server::{Server, Tokens};
use crate::{Protocol, Reply};

/// Returns a server whose scripts never reach their time limit.
fn untimed_server() -> Server {
    Server::with_clock(Duration::ZERO)
}

#[track_caller]
fn assert_fails(server: &mut Server, script: &str, message: &str) {
    let reply = server.eval(script);
    let start: String = reply.chars().take(300).collect();
    assert!(reply.starts_with("-ERR") && reply.contains(message), "{script}: {start}");
}

/// Asserts that `script` fails with `message`, and that a write before it is discarded.
#[track_caller]
fn assert_changes_nothing(server: &mut Server, script: &str, message: &str) {
    assert_fails(server, &format!("redis.call('set', 'a', 1) {script}"), message);
    assert!(server.records().is_empty(), "{script}");
}

#[test]
fn script_that_exceeds_its_time_changes_nothing() {
    let mut server = Server::with_clock(Duration::from_millis(1));
    // Its length is 2^29, although it has few elements.
    let keys: String =
        (0..30).map(|power| format!("[2^{power}] = 1, [2^{power} + 0.5] = 1, ")).collect();
    let huge = format!("local t = {{{keys}}} assert(#t == 2^29)");
    let wide = "local t = {} for i = 1, 15 do t = {t, t, t, t} end";
    for endless in [
        "while true do end",
        "while true do redis.pcall('get', 'a') end",
        "while true do pcall(function() while true do end end) end",
        "xpcall(function() while true do end end, function() while true do end end)",
        "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
        "while true do pcall(coroutine.wrap(function() while true do end end)) end",
        "local function f(n) if n > 0 then coroutine.wrap(f)(n - 1) coroutine.wrap(f)(n - 1) end end f(50)",
        "loadstring('while true do end')()",
        "pcall(string.find, ('a'):rep(5000), ('.-'):rep(30) .. 'b')",
        "string.gsub(('a'):rep(5000), ('a*'):rep(30) .. 'b', '')",
        "for word in string.gfind(('a'):rep(5000), ('a*'):rep(30) .. 'b') do end",
        "while true do string.rep('', 2^31 - 1) end",
        "table.insert({}, -2^31 + 1, 1)",
        "cjson.encode_sparse_array(false, 0) pcall(cjson.encode, {[2^40] = 1})",
        "pcall(cjson.decode, '[' .. ('1,'):rep(1e6) .. '1]')",
        "pcall(cmsgpack.unpack, '\\221\\255\\255\\255\\255' .. ('\\1'):rep(1e6))",
        "pcall(struct.pack, ('x'):rep(1e6))",
        &format!("{huge} table.insert(t, 1, 1)"),
        &format!("{huge} table.remove(t, 1)"),
        &format!("{huge} table.sort(t, rawequal)"),
        &format!("{huge} table.foreachi(t, function() end)"),
        &format!("{wide} pcall(cjson.encode, t)"),
        &format!("{wide} pcall(cmsgpack.pack, t)"),
        &format!("{wide} return t"),
    ] {
        assert_changes_nothing(&mut server, endless, "time limit");
        assert_eq!(server.eval("return 1"), ":1");
    }
}

#[test]
fn script_that_exceeds_its_memory_changes_nothing() {
    let mut server = untimed_server();
    let many = "local s, t = ('1'):rep(4e6), {} for i = 1, 7000 do t[i] = s end";
    for greedy in [
        "local s = 'x' while true do s = s .. s end",
        "pcall(function() local s = 'x' while true do s = s .. s end end)",
        "pcall(coroutine.wrap(function() local s = 'x' while true do s = s .. s end end))",
        "pcall(string.rep, 'x', 2^30)",
        "local t = {} while true do t[#t + 1] = ('x'):rep(1e6 + #t) end",
        "local t = {} while true do redis.call('setrange', 'b', 4e6 + #t, 'x') t[#t + 1] = {pcall(redis.call, 'get', 'b')} end",
        "local t = {('x'):rep(1e5)} for i = 1, 40 do t = {t, t} end return t",
        &format!("{many} redis.pcall('exists', unpack(t))"),
        &format!("{many} pcall(table.concat, t)"),
        &format!("{many} pcall(cmsgpack.pack, t)"),
        &format!("{many} pcall(struct.pack, ('s'):rep(7000), unpack(t))"),
        &format!("{many} pcall(math.max, unpack(t))"),
    ] {
        assert_changes_nothing(&mut server, greedy, "nothing was changed");
        assert_eq!(server.eval("return #('x'):rep(8e6)"), ":8000000");
    }
}

#[test]
fn garbage_does_not_exhaust_memory() {
    let mut server = untimed_server();
    let appends = "local s = ('x'):rep(8e6) for i = 1, 40 do s = s .. 'y' end return #s";
    assert_eq!(server.eval(appends), ":8000040");
    assert_eq!(server.eval("return #('x'):rep(4 * 2^20):upper()"), ":4194304");
}

#[test]
fn nesting_is_bounded() {
    let mut server = untimed_server();
    let cycle = "local t = {} t[1] = t";
    for (script, message) in [
        ("local function f() return 1 + f() end return f()", "stack overflow"),
        ("local function f() table.sort({1, 2}, f) end f()", "stack overflow"),
        ("local function f() coroutine.wrap(f)() end f()", "stack overflow"),
        ("cjson.decode_max_depth(1e6) cjson.decode(('['):rep(1e6))", "too many nested"),
        ("cmsgpack.unpack(('\\145'):rep(1e6))", "levels of nesting"),
        ("cmsgpack.unpack(('\\161a'):rep(1e4))", "too many return values"),
        ("struct.unpack(('c'):rep(1e4), ('a'):rep(1e4))", "too many results"),
        (&format!("{cycle} cjson.encode_max_depth(1e6) cjson.encode(t)"), "excessive nesting"),
    ] {
        assert_fails(&mut server, script, message);
    }
    assert!(server.eval(&format!("{cycle} return t")).ends_with("*1 -ERR reached lua stack limit"));
    let at_all_limits = "local function f(depth) \
        if depth == 0 then return #cmsgpack.unpack(('\\145'):rep(128) .. '\\1') end \
        return select(2, pcall(f, depth - 1)) end return f(190)";
    assert_eq!(server.eval(at_all_limits), ":1");
}

#[test]
fn values_reach_limits_of_redis() {
    let mut server = untimed_server();
    let list = "local t = {} for i = 1, 7999 do t[i] = 'element ' .. i end";
    let nested = "local text = ('['):rep(1000) .. '1' .. (']'):rep(1000)";
    for (script, expected) in [
        (format!("{list} return redis.call('rpush', 'list', unpack(t))"), ":7999"),
        (format!("{list} t[8000] = 1 return (pcall(unpack, t))"), "$-1"),
        (format!("{list} return select('#', pcall(unpack, t))"), ":8000"),
        (format!("{list} return unpack(t)"), "$9 element 1"),
        (format!("{nested} return cjson.encode(cjson.decode(text)) == text"), ":1"),
        (format!("{nested} return (pcall(cjson.decode, '[' .. text .. ']'))"), "$-1"),
        (format!("local n = 0 {} return n", "n = n + 1 ".repeat(6000)), ":6000"),
    ] {
        assert_eq!(server.eval(&script), expected, "{script:.200}");
    }
}

#[test]
fn unpack_rejects_range_that_overflows() {
    let mut server = untimed_server();
    for range in
        ["0, 2^31 - 1", "-2^31, 2^31 - 1", "-2^31, 0", "'-1', '2147483647'", "2^31, 2^32 + 1"]
    {
        assert_fails(&mut server, &format!("return unpack({{1}}, {range})"), "too many results");
    }
}

#[test]
fn script_has_no_files_bytecode_or_shared_state() {
    let mut server = untimed_server();
    let names = "io os debug package require module loadfile dofile print getfenv setfenv newproxy";
    for name in names.split(' ') {
        assert_fails(&mut server, &format!("return {name}"), "nonexistent global");
    }
    for script in [
        "shared = 1",
        "loadstring('shared = 1')()",
        "redis.call = nil",
        "cjson.null = 1",
        "rawset(_G, 'shared', 1)",
        "table.insert(math, 1)",
        "setmetatable(_G, nil)",
        "getmetatable(_G).__index = {}",
        "getmetatable('').__index = {}",
        "getmetatable('').__index.len = nil",
    ] {
        assert_fails(&mut server, script, "readonly table");
    }
    assert_fails(&mut server, "\x1bLuaQ", "binary chunk");
    let dumped = "local code = string.dump(function() end)";
    assert_fails(&mut server, &format!("{dumped} assert(loadstring(code))"), "binary chunk");
    let reader = "function() local part = code code = nil return part end";
    assert_fails(&mut server, &format!("{dumped} assert(load({reader}))"), "binary chunk");
    assert_fails(&mut server, "return redis.call('eval', 'return 1', 0)", "not allowed");
}

#[test]
fn settings_of_script_do_not_reach_next_script() {
    let mut server = untimed_server();
    let changes =
        "cjson.encode_number_precision(2) redis.setresp(3) redis.call('select', 1) return 1";
    assert_eq!(server.eval(changes), ":1");
    assert_eq!(server.eval("return cjson.encode(1.2345)"), "$6 1.2345");
    assert_eq!(server.eval("return redis.call('get', 'a') == false"), ":1");
}

#[test]
fn many_different_scripts_stay_usable() {
    let mut server = untimed_server();
    for number in 0..9000 {
        assert_eq!(server.eval(&format!("return {number}")), format!(":{number}"));
    }
}

/// The time limit allows 250 readings of the clock.
#[test]
fn loop_reads_clock_rarely() {
    let mut server = Server::with_clock(Duration::from_millis(1));
    assert_eq!(server.eval("local n = 0 for i = 1, 5000 do n = n + 1 end return n"), ":5000");
}

#[test]
fn conversion_of_long_reply_reads_clock_rarely() {
    let mut server = Server::with_clock(Duration::from_millis(1));
    server.send(&format!("rpush list {}", "item ".repeat(1000)));
    assert_eq!(server.eval("return #redis.call('lrange', 'list', 0, -1)"), ":1000");
}

#[test]
fn calls_with_one_key_read_clock_rarely() {
    let mut server = Server::with_clock(Duration::from_millis(1));
    assert_eq!(server.eval("for i = 1, 300 do redis.call('get', 'a') end return 1"), ":1");
}

#[test]
fn words_are_converted_alike_in_every_position() {
    let mut server = untimed_server();
    let number = "redis.call('set', 2^53, 2^53) return redis.call('get', '9007199254740992')";
    assert_eq!(server.eval(number), "$16 9007199254740992");
    assert_eq!(server.eval("return redis.call('ping')"), "+PONG");
    for words in ["nil", "{}", "'get', nil", "'get', {}", "'get', 'a', nil", "'set', 'a', {1}"] {
        assert_fails(&mut server, &format!("redis.call({words})"), "must be strings or integers");
    }
    assert_fails(&mut server, "redis.call()", "at least one argument");
}

#[test]
fn memory_limit_holds_after_inputs_of_any_size() {
    let mut server = untimed_server();
    let greedy = "local s = ARGV[1] while #s < 2^27 do s = s .. s end";
    for len in [1, 1 << 20] {
        let reply = server.call(&["eval", greedy, "1", "key", &"x".repeat(len)]);
        assert!(reply.contains("nothing was changed"), "{reply}");
    }
}

#[test]
fn script_that_moves_to_own_thread_takes_effect_once() {
    for work in ["for i = 1, 5000 do end", "pcall(string.rep, 'x', 6e6)"] {
        let mut server = Server::with_clock(Duration::from_millis(1));
        server.store.moves_long_writes = true;
        let script = format!("local n = redis.call('incr', 'n') {work} return n");
        assert_eq!(server.eval(&script), ":1", "{work}");
    }
}

#[test]
fn long_script_moves_to_own_thread_before_it_is_compiled() {
    // Compiling would produce an error reply.
    let invalid = "?".repeat(super::limits::MAX_CHUNK_BYTES + 1);
    for words in [["eval", invalid.as_str(), "0"], ["script", "load", invalid.as_str()]] {
        let mut server = untimed_server();
        server.shared.resources.budget.budget_bytes = 256 << 20;
        server.store.moves_long_writes = true;
        let mut request = b"multi\r\nset a 1\r\n".to_vec();
        Reply::Array(words.iter().map(Reply::text).collect()).encode(Protocol::Resp2, &mut request);
        server.feed(&request);
        server.input.extend_from_slice(b"exec\r\n");
        let batch = server.session.next_batch(&mut server.input, &mut Tokens).unwrap();
        let output = batch.run(0, &mut server.store, &server.shared);
        assert!(output.has_long_write && output.count == 0, "{}", words[0]);
    }
}
