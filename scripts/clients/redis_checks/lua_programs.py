"""Generates the Lua scripts of the differential test.

A template is a list of expressions. Each word in capitals stands for one of its `VALUES`, which is either Lua code or
bytes. The script gets bytes through `ARGV`, as it gets every argument and stored value in an application.
"""

import re
from random import Random

Word = str | bytes

NUMBER_LITERALS = "0 1 2 3 -1 -2 7 10 255 256 0.5 -0.5 2.5 3.7 1e15 1e14 123456789012 2^31 2^32 2^53 -2^31 1/3 1e100"
NUMBERS: list[Word] = [
    *NUMBER_LITERALS.split(),
    *[b"9", b"10", b"25", b"-3", b"1.5", b" 7 ", b"0x10", b"1e2", b"1700000000123456", b"9007199254740993"],
]
STRINGS: list[Word] = [
    *[b"", b"a", b"abc", b"a,b,,c", b"key:12:x", b"Hello World", b"10", b"f(a(b))c", b'"\\/\b\f\n\r\t', b"50%"],
    *[b"\x00", b"a\x00b", b"\xc8", b"\xff\xfe\x01\x7f", "é€😀".encode(), b"x" * 31, "12", "1.5"],
]
INDEXES: list[Word] = ["0", "1", "2", "3", "-1", "-2", "100", "-100", "1.9", "2^32 + 1", b"2", b"-1"]
TABLES = """
{}; {1, 2, 3}; {'b', 'a', 'c'}; {3, 1.5, -2, 10}; {'10', '9'}; {1, nil, 3}; {a = 1, b = 'x', c = {true, false}}
{[1] = 1, [20] = 2}; {[1.5] = 1}; {[0] = 0, 1}; {[true] = 1}; {{}, {{}}, cjson.null}; {1, 2, name = 'x', [-1] = 0}
{id = 7, delay = 0, name = 'job', opts = {attempts = 3}, timestamp = 1700000000123}
"""
JSON = r"""
{"a":[1,2.5,"x",null,true],"b":{}}; [] ; "\u00e9\ud83d\ude00\u0000"; "\ud83d"; "\ude00"; "\u12"; "\x"; "a; [1,]; {"a"}
{"a":1,}; {1:2}; [1 2]; 1 2; nul; -; -0; 1e400; 1E-2; 1.; .5; -.5; 0x1F; 007; +1; inf; -Infinity; 1e; 1x; [[[[1]]]]
12345678901234567890; {"a":1,"a":2}; {"id":1,"name":"n","data":"d","opts":{"x":0}}; }; [}; "\/\b\f\n\r\t\"\\"
"""
MSGPACK = """
c0 c2 c3 7f e0 cc80 cdffff ceffffffff cf0000018bcfe56800 cfffffffffffffffff d080 d18000 d280000000 d3ffffff0000000000
ca3fc00000 cb3fb999999999999a a3610062 d901ff da000161 db0000000161 9301c003 dc000101 dd0000000101 82a16101a16202
de00010102 df000000010102 81c001 c40161 d40001 c1 a361 92 cd01 010203 ddffffffff 91919101
"""


def alternatives(text: str) -> list[str]:
    return [part.strip() for part in re.split("[;\n]", text.strip())]


def encoded(texts: list[str]) -> list[Word]:
    return [text.encode() for text in texts]


def encoded_words(text: str) -> list[Word]:
    return encoded(text.split())


VALUES: dict[str, list[Word]] = {
    "NUM": [*NUMBERS * 2, "1/0", "-1/0", b"inf", b"-inf", b"x", b"", "nil", "{}"],
    "FINITE": NUMBERS,
    "STR": [*STRINGS * 3, "nil", "true"],
    "INDEX": INDEXES,
    "TABLE": [*alternatives(TABLES)],
    "ANY": [*NUMBERS, *STRINGS, *alternatives(TABLES) * 2, "nil", "true", "false", "cjson.null", "1/0"],
    "PATTERN": encoded(
        alternatives(
            "a; ; .; ^a; c$; %d+; (%a+):(%d+); [^,]*; ()b(); %b(); %f[%w]%w+; (.)%1; .-,; %z; [\x01-\x7f]; a\x00b; %s*"
            "; ); %; [a; %f; %2; (a)(b)?; ^; [%]]; %W"
        )
    ),
    "REPLACEMENT": [b"", b"-", b"%0%0", b"<%1>", b"%2", b"%%", b"%", b"%x", "7", "{a = 1, b = false}", "string.len"],
    "FORMAT": encoded_words("%d %5s %-5s| %.2f %g %.17g %e %x %05d %c %q %s %i %u %o %% %5.1s %y"),
    "JSON": [*encoded(alternatives(JSON)), b'"\xc8\xff"', b'"a\nb"', b"", b"\x00[", b"[1]\x00x", "12"],
    "MSGPACK": [bytes.fromhex(digits) for digits in MSGPACK.split()],
    "FIELD": encoded_words("b B h H i I l L T f d i1 i3 I2 I7 i8 I9 xb"),
    "ORDER": encoded(["", "<", ">", "!", ">!2", "!4 "]),
    "TEXTFIELD": encoded_words("s c c0 c2 c40 Bc0 z !3 i33"),
    "RECORD": [b"\x02abc\x00\xff\xfe\x80\x01\x00\x00\x00\x00\x00\x00\x00\x00\x40", b"\x01", b"", b"\x7f" * 24],
    "SWITCH": ["true", "false", "nil", b"on", b"off", b"null", b"x"],
}

TEMPLATES = """
NUM + NUM; NUM - NUM; NUM * NUM; NUM / NUM; FINITE % FINITE; FINITE ^ INDEX; -NUM; NUM .. ''; NUM < NUM; NUM == NUM
STR .. NUM .. STR; STR < STR; #STR; tonumber(NUM); tonumber(STR, 16); tostring(NUM + 0); select(INDEX, 1, 2, 3)
math.max(NUM, NUM); math.min(NUM, NUM, NUM); math.floor(NUM); math.ceil(NUM); math.abs(NUM); math.modf(NUM)
math.fmod(FINITE, FINITE); math.mod(FINITE, 3); math.sqrt(NUM); math.pow(FINITE, INDEX); math.frexp(FINITE)
math.ldexp(FINITE, INDEX); seeded(FINITE).random(), math.random(INDEX), math.random(INDEX, INDEX)
string.len(STR); string.sub(STR, INDEX, INDEX); string.byte(STR, INDEX, INDEX); string.char(INDEX, NUM)
string.rep(STR, INDEX); string.upper(STR), string.lower(STR), string.reverse(STR); string.format(FORMAT, FINITE)
string.format(FORMAT, STR); string.find(STR, PATTERN); string.find(STR, PATTERN, INDEX); string.find(STR, STR, 1, true)
string.match(STR, PATTERN); string.match(STR, PATTERN, INDEX); string.gsub(STR, PATTERN, REPLACEMENT)
string.gsub(STR, PATTERN, REPLACEMENT, INDEX); collect(string.gmatch(STR, PATTERN)); string.match(STR, '(a')
unpack(TABLE); unpack(TABLE, INDEX); unpack({1, 2, 3}, INDEX, 3); table.concat(TABLE, STR); table.maxn(TABLE)
table.concat(TABLE, ',', INDEX, INDEX); table.getn(TABLE); collect(pairs(TABLE)); collect(ipairs(TABLE))
apply(table.insert, TABLE, ANY); apply(table.insert, {1, 2, 3}, INDEX, STR); apply(table.remove, TABLE, INDEX)
apply(table.remove, TABLE); apply(table.sort, TABLE); table.foreach(TABLE, math.max); table.foreachi(TABLE, math.min)
bit.tobit(NUM); bit.bnot(NUM); bit.bswap(NUM); bit.band(NUM, NUM); bit.bor(NUM, NUM, NUM); bit.bxor(NUM, NUM)
bit.lshift(NUM, NUM); bit.rshift(NUM, NUM); bit.arshift(NUM, NUM); bit.rol(NUM, NUM); bit.ror(NUM, NUM)
bit.tohex(NUM); bit.tohex(NUM, INDEX)
cjson.encode(ANY); cjson.encode({ANY, ANY}); cjson.decode(JSON); cjson.decode(JSON); cjson.decode(cjson.encode({ANY}))
json('encode_number_precision', INDEX).encode(FINITE); json('encode_invalid_numbers', SWITCH).encode({NUM})
json('decode_invalid_numbers', SWITCH).decode(JSON); json('encode_max_depth', INDEX).encode(TABLE)
json('decode_max_depth', INDEX).decode(JSON); json('encode_sparse_array', SWITCH, INDEX, INDEX).encode(TABLE)
cjson.new().encode_sparse_array(SWITCH); cjson.new().encode_keep_buffer(SWITCH)
cmsgpack.pack(ANY); cmsgpack.pack(ANY, NUM, -FINITE); cmsgpack.unpack(cmsgpack.pack(ANY, ANY)); cmsgpack.unpack(MSGPACK)
cmsgpack.unpack(MSGPACK .. MSGPACK); cmsgpack.unpack_one(MSGPACK .. MSGPACK, INDEX)
cmsgpack.unpack_limit(MSGPACK .. MSGPACK, INDEX, INDEX)
struct.pack(ORDER .. FIELD .. FIELD, INDEX, FINITE % 2^53); struct.pack(ORDER .. TEXTFIELD .. FIELD, STR, INDEX)
struct.unpack(ORDER .. FIELD .. FIELD, RECORD); struct.unpack(ORDER .. TEXTFIELD .. FIELD, RECORD, INDEX)
struct.size(ORDER .. FIELD .. FIELD); struct.unpack('Bc0d', struct.pack('Bc0d', 3, 'a\\0b', FINITE))
redis.sha1hex(ANY); redis.status_reply(ANY); redis.error_reply(FORMAT); redis.call('echo', FINITE)
redis.call('echo', STR); redis.call('echo', FINITE * FINITE); loadstring('return ' .. FINITE)()
coroutine.wrap(function(...) coroutine.yield(...) end)(ANY, ANY)
"""

# Reports the results with their types, the order of their keys and all their digits, or reports the error.
FRAME = """
local function describe(value)
  if type(value) == 'number' then return value == value and string.format('number %.17g', value) or 'NaN' end
  if type(value) ~= 'table' then return {type(value), value ~= cjson.null and value} end
  local fields = {}
  for key, field in pairs(value) do fields[#fields + 1] = {describe(key), describe(field)} end
  return fields
end
local function collect(step, state, key)
  local rows = {}
  for first, second in step, state, key do rows[#rows + 1] = {first, second} end
  return rows
end
local function apply(change, list, ...) return list, change(list, ...) end
local function seeded(seed) math.randomseed(seed) return math end
local function json(setting, ...) local library = cjson.new() library[setting](...) return library end
local function report(is_ok, ...)
  if not is_ok then return 'error' end
  local results = {}
  for index = 1, select('#', ...) do results[index] = describe((select(index, ...))) end
  return results
end
return report(pcall(function() return EXPRESSIONS end))
"""

# The replies of these scripts are compared with the whole text of their errors. An indented line continues a script.
SCRIPTS = r"""
redis.setresp(3) redis.call('hset', 'h', 'f', 'v') redis.call('sadd', 's', 'm') redis.call('zadd', 'z', 1.5, 'm')
    return {redis.call('hgetall', 'h'), redis.call('smembers', 's'), redis.call('zscore', 'z', 'm'),
    redis.call('zrange', 'z', 0, -1, 'withscores'), redis.call('get', 'none') == nil, false}
redis.setresp(3) return redis.call('get', 'none')
redis.setresp(4)
return {{double = 1.5}, {double = 1/0}, {map = {a = {set = {b = 1}}}}, {big_number = '12\r\n3'},
    {verbatim_string = {format = 'md', string = '\200'}}, {ok = 'a\nb'}, {err = 'MY error'}, 2^63, -2^63, type}
redis.call('zadd', 'z', 'inf', 'm') return tostring(tonumber(redis.call('zscore', 'z', 'm')))
redis.call('set', 'n', 9) redis.call('set', 'n', math.max(redis.call('get', 'n'), '10')) return redis.call('get', 'n')
redis.call('set', 'n', '9007199254740993') return redis.call('incrby', 'n', 0)
redis.call('select', 1) redis.call('set', 'key', 'other') return redis.call('dbsize')
return redis.call('select', 16)
return {(pcall(unpack, {}, 1, 7997)), (pcall(unpack, {}, 1, 7998))}
return {redis.acl_check_cmd('set', 'key', 1), redis.call('get', 'key'), redis.pcall('get').err, redis.pcall().err}
return redis.acl_check_cmd('nonsense')
return {redis.error_reply('').err, redis.error_reply('-A b\r\n').err, redis.error_reply('word').err}
redis.set_repl(redis.REPL_ALL) redis.log(redis.LOG_DEBUG, 'message') return redis.set_repl(4)
return redis.log('level', 'message')
return redis.sha1hex()
return redis.call('nonsense')
return redis.call('multi')
return redis.call('incr', 'key', 1)
local message = 'failed'
    error(message)
local value = redis.call('set', 'key', 'text')
    value = redis.call('incr', 'key')
error({err = 'MY problem'})
error(redis.error_reply('MY problem'))
return cjson.decode('{"a":')
return cjson.encode(type)
return cmsgpack.unpack('\163a')
return struct.pack('>z', 1)
return bit.band(1, 'x')
return string.rep()
return missing
created = 1
return 1 + {}
return {pcall(cjson.decode, '[')}
return {pcall(function() return missing end)}
return {coroutine.resume(coroutine.create(function() error('inner') end))}
local function count(...) return arg.n end return count(1, nil, 3)
return {rawget(_G, 'cjson') == cjson, getmetatable('').__index == string, _VERSION}
local goto = '\x41' return goto
return 7 // 2
#!lua flags=no-writes,allow-stale
    return redis.pcall('set', 'key', 1)
#!lua
    return 1
#!lua flags=unknown
    return 1
#!lua option=1
    return 1
#!python
    return 1
#!lua
"""


def scripts() -> list[str]:
    return re.split(r"\n(?! )", SCRIPTS.strip())


def expand(template: str, random: Random) -> tuple[str, list[bytes]]:
    """Returns the expressions of a template, and their `ARGV`."""
    arguments: list[bytes] = []

    def choose(word: re.Match[str]) -> str:
        value = random.choice(VALUES[word[0]])
        if isinstance(value, str):
            return f"({value})"
        arguments.append(value)
        return f"ARGV[{len(arguments)}]"

    return re.sub(r"\b[A-Z]{3,}\b", choose, template), arguments


def library_calls(random: Random, rounds: int) -> list[tuple[str, list[bytes]]]:
    """Expands each template `rounds` times."""
    return [expand(template, random) for template in alternatives(TEMPLATES) for _ in range(rounds)]


def command(expressions: str, arguments: list[bytes]) -> list[Word]:
    return ["eval", FRAME.replace("EXPRESSIONS", expressions), "0", *arguments]
