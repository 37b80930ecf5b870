"""The commands and scripts of the differential test.

A word in capitals stands for one of its `VALUES`. Alternatives are separated by `|`, and `+` joins the words of one.
"""

from . import stream_commands

VALUES = {
    "KEY": ["s1", "s2", "n1", "h1", "l1", "z1", "t1", b"\xff\r\n"],
    "STR": ["s1", "s2", "n1"] * 5 + ["h1"],
    "HASH": ["h1", "h2"] * 7 + ["s1"],
    "LIST": ["l1", "l2"] * 7 + ["t1"],
    "SET": ["t1", "t2", "t3"] * 5 + ["z1"],
    "ZSET": ["z1", "z2"] * 7 + ["l1"],
    "TEXT": ["a", "b", "c", "", "7", "-3", "1.5", "007", "+1", " 1", "9223372036854775807", b"\x00\r\n"],
    "FIELD": ["a", "b", "c", "d", "1", "", b"\xfe"],
    "INT": [0, 1, 2, 3, -1, -2, -5, 10] * 3 + ["x", "1.0", "9223372036854775807", "-9223372036854775808"],
    "INDEX": [0, 1, 2, -1, -2, -100, 100] * 3 + ["x"],
    "FLOAT": [0, 1, -2, 0.5, 1.25, "1e2"] * 3 + ["x", "nan", "inf"],
    "SCORE": [0, 1, 2, -2, 0.5, 0.1, 1700000000.123, "1e17", "1e30", "1e-9", "inf", "-inf"] * 2 + ["x", "nan"],
    "BOUND": ["-inf", "+inf", 0, "(0", 1, "(1", 2, "(inf"] * 2 + ["x"],
    "COUNT": [1, 2, 99] * 2 + [0, -1, "x"],
    # Only one client sends commands, so a blocking command that finds nothing always times out.
    "TIMEOUT": [0.001, 0.0001, "2e-3"] * 2 + [-1, "x", "1e300"],
    "OPERAND": ["z1", "z2", "t1", "t2", "none"] * 3 + ["h1"],
    "WEIGHT": [0, 1, 2, -0.5, "inf"] * 2 + ["x"],
    "LEX": ["-", "+", "[a", "(a", "[c", "(c", "a"],
    "BITS": ["b1", "b2"] * 5 + ["s1", "h1"],
    "OFFSET": [0, 1, 7, 8, 13, 64, 100] * 3 + [-1, "x", 2**32],
    "POSITION": [0, 3, 8, 61, "#0", "#1", "#2"] * 3 + ["#-1", "#"],
    "WIDTH": ["u1", "i1", "u4", "i5", "u8", "i8", "i16", "u63", "i64"] * 3 + ["u64", "i0", "x"],
    "AMOUNT": [0, 1, -1, 7, -100, 200, 2**40, -(2**40), 2**62] * 2 + ["x"],
    # Redis caches the count in the header of a HyperLogLog, so no other command may read these keys.
    "HLL": ["p1", "p2", "p3"] * 5 + ["p4", "p5"],
    "DIGIT": [1, 2, 3, 10, 25],
    "SORTED": ["q1", "q2", "q3"] * 5 + ["h1"],
    "GLOB": ["*", "s*", "?1", "[a-h]*", "[^s]?", "\\s1", "*1*", "[1a", "a", "[z-l]1"],
} | stream_commands.VALUES

TEMPLATES = """
get STR; getdel STR; getset STR TEXT; strlen STR; mget KEY STR; append STR TEXT; setnx STR TEXT; set STR TEXT
set STR TEXT nx|xx|get|keepttl|ex+SECONDS|px+MILLIS|exat+UNIX|pxat+UNIXMS|ex+0|ex nx|xx|get|keepttl|ex+SECONDS||
setex STR SECONDS|0|x TEXT; psetex STR MILLIS|-1 TEXT; getex STR ex+SECONDS|pxat+UNIXMS|exat+1|persist|px+0|nx|
mset STR TEXT STR+TEXT|STR|; msetnx STR TEXT STR+TEXT|; getrange STR INDEX INDEX; setrange STR 0|3|-1 TEXT
incr n1|STR; decr n1|STR; incrby n1|STR INT; decrby n1|STR INT; incrbyfloat f1|p5 FLOAT
del KEY KEY|; unlink KEY; exists KEY KEY; touch KEY; type KEY; rename KEY r1; renamenx r1|KEY r2|r1; persist KEY
expire KEY SECONDS|SECONDS|-1|9223372036854775807 nx|xx|gt|lt|| xx|gt|x|||; pexpire KEY MILLIS nx|gt|lt|
expireat KEY UNIX|UNIX|1 xx|gt|lt|; pexpireat KEY UNIXMS; ttl KEY; pttl KEY; expiretime KEY; pexpiretime KEY
substr STR INDEX INDEX; lcs STR|BITS STR|BITS len|idx|idx|x|| minmatchlen+INDEX|withmatchlen|len||
setbit BITS OFFSET 0|1|1|1|2; getbit BITS OFFSET; bitcount BITS INDEX+INDEX|INDEX+INDEX|0| bit|BYTE|x|||
bitpos BITS 0|1|0|1|2 INDEX|INDEX+INDEX|INDEX+INDEX+bit|INDEX+OFFSET+bit|0+1+x|; get BITS
bitop and|or|xor|NOT|x b1|b2 BITS BITS|none|; bitfield_ro BITS get+WIDTH+POSITION|set+u8+0+1|get+u8|
bitfield BITS overflow+sat|overflow+fail|overflow+wrap|overflow+x| set|incrby WIDTH POSITION AMOUNT get+WIDTH+POSITION|
pfadd HLL TEXT+SECONDS|FIELD|; pfcount HLL HLL|; pfmerge HLL HLL+HLL|HLL|; getrange p1|p2 16 -1
set p4 TEXT; rpush p5 a
copy KEY r1|r2|s1 replace|db+1|db+0+replace|db+16|x|; move KEY 0|1|15|16|x; randomkey
swapdb 0|1|15|16|x 0|1|1; dump KEY; restore r1|KEY 0|MILLIS|-1|x TEXT replace|absttl|idletime+INT|freq+INT|x|
object encoding|refcount|idletime|freq KEY; memory usage KEY samples+0|samples+-1|x||
rpush q1 DIGIT DIGIT; sadd q2 DIGIT DIGIT; zadd q3 SCORE DIGIT; mset w1|w2|w3 FLOAT w10|w25 DIGIT; hset o1|o2 f DIGIT
sort SORTED alpha|by+w*|by+o*->f| desc|asc| limit+INDEX+INDEX| get+#+get+w*|get+o*->f|get+x| store+r2|x|||
sort_ro q1|q3|none by+nosort|by+w*| desc| limit+INDEX+INDEX| store+r2||||; sort LIST; sort LIST alpha store r1
keys GLOB; dbsize; scan 0 count 1000 match+GLOB|type+string|type+zset|count+0|x|
hset HASH FIELD TEXT FIELD+TEXT|FIELD|; hmset HASH FIELD TEXT; hsetnx HASH FIELD TEXT; hget HASH FIELD; hlen HASH
hmget HASH FIELD FIELD; hgetall HASH; hkeys HASH; hvals HASH; hdel HASH FIELD FIELD; hexists HASH FIELD
hstrlen HASH FIELD; hincrby HASH FIELD INT; hincrbyfloat HASH f FLOAT; hscan HASH 0 match+GLOB|novalues|
lpush LIST FIELD FIELD; rpush LIST FIELD FIELD FIELD; lpushx LIST FIELD; rpushx LIST FIELD; llen LIST
lpop LIST 0|2|-1||; rpop LIST 0|2|x||; lindex LIST INDEX; lrange LIST INDEX INDEX; lset LIST INDEX FIELD
ltrim LIST INDEX INDEX; lrem LIST INDEX FIELD; linsert LIST before|AFTER|x FIELD FIELD; rpoplpush LIST LIST
lmove LIST LIST left|right left|right|up
sadd SET FIELD FIELD FIELD; srem SET FIELD FIELD; scard SET; smembers SET; sismember SET FIELD; smove SET SET FIELD
smismember SET FIELD FIELD; spop SET 0|99|-1; srandmember SET 0|99; sscan SET 0 match+GLOB|; spop none
sunion SET SET; sinter SET SET; sdiff SET SET; sunionstore SET SET SET; sinterstore SET SET SET; sdiffstore SET SET SET
zadd ZSET SCORE FIELD SCORE FIELD; zadd ZSET nx|xx|gt|lt| ch|incr|xx| SCORE FIELD SCORE+FIELD|SCORE||
zincrby ZSET SCORE FIELD; zrem ZSET FIELD FIELD; zcard ZSET; zscore ZSET FIELD; zmscore ZSET FIELD FIELD
zcount ZSET BOUND BOUND; zrank ZSET FIELD withscore|; zrevrank ZSET FIELD withscore|; zscan ZSET 0 match+GLOB|
zrange ZSET INDEX INDEX rev| withscores| limit+0+1|||; zrevrange ZSET INDEX INDEX withscores|
zrange ZSET BOUND BOUND byscore rev| withscores| limit+INDEX+INDEX|; zrangebyscore ZSET BOUND BOUND withscores|
zrevrangebyscore ZSET BOUND BOUND limit+INDEX+INDEX|; zadd x1 0 FIELD; zrangebylex x1 LEX LEX limit+1+2|
zrange x1 LEX LEX bylex rev| withscores|||; zremrangebyrank ZSET INDEX INDEX; zremrangebyscore ZSET BOUND BOUND
zpopmin ZSET 0|2|-1|; zpopmax ZSET 2|
lpos LIST FIELD rank+INT|rank| count+COUNT| maxlen+COUNT|x+1||; hrandfield HASH 0|99|x|99+withvalues|99+x
sintercard 2|2|2|0|3|x SET SET limit+COUNT|limit|x+1||; zrandmember ZSET 0|99|x|99+withscores|99+x; zrandmember none
zlexcount x1 LEX LEX; zrevrangebylex x1 LEX LEX limit+INDEX+INDEX|; zremrangebylex x1 LEX LEX
zrangestore ZSET ZSET INDEX+INDEX|BOUND+BOUND+byscore rev| limit+INDEX+INDEX|withscores||
zunion 2|2|2|0|3|x OPERAND OPERAND weights+WEIGHT+WEIGHT|weights+1| aggregate+min|aggregate+MAX|aggregate+x| withscores|
zinter 2 OPERAND OPERAND weights+WEIGHT+WEIGHT| aggregate+sum|aggregate+min|aggregate+max| withscores|limit+1
zdiff 2|1 OPERAND OPERAND withscores|weights+1+1|; zintercard 2|2|0 OPERAND OPERAND limit+COUNT|withscores|
zunionstore ZSET 2 OPERAND OPERAND weights+WEIGHT+WEIGHT| withscores|||; zdiffstore ZSET 2 OPERAND OPERAND
zinterstore ZSET 2 OPERAND OPERAND aggregate+max|weights+WEIGHT+WEIGHT|
lmpop 2|2|2|1|0|x LIST LIST left|right|up count+COUNT|count|count+1+x||; zmpop 2|2|3 ZSET ZSET min|max|x count+COUNT|
blpop LIST LIST| TIMEOUT; brpop LIST LIST| TIMEOUT; bzpopmin ZSET ZSET| TIMEOUT; bzpopmax ZSET ZSET| TIMEOUT
blmove LIST LIST left|right left|right|up TIMEOUT; brpoplpush LIST LIST TIMEOUT
blmpop TIMEOUT 2|2|0 LIST LIST left|right count+COUNT|; bzmpop TIMEOUT 2|2|1 ZSET ZSET min|max count+COUNT|
ping TEXT|; echo TEXT; get; hset HASH; unwatch
"""
TEMPLATES += stream_commands.TEMPLATES.lstrip()

CONTROL = """
select 0|0|0|1|15|16|x; watch KEY KEY; exec; discard; flushdb sync|x; flushall async|x+y
client setname+app|setname+FIELD|getname; script exists 0123
"""

# Each must give the same result as in Lua 5.1. An indented line continues a script.
SCRIPTS = r"""
return {KEYS[1], ARGV[1], #KEYS, #ARGV, true, false, 3.99, -3.99, {1, {2}}, nil, 5}
return {10 / 2 .. '', 'a' .. 1 .. 2.5 .. 1e15 .. 'b', tostring(2^53), tostring(7 / 1), '10' + 1 .. '',
    7 % -3, 1/3 .. ''}
return {1700000000 * 1000000 .. '', math.floor(7 / 2) .. '', math.pow(2, 3) .. '', tonumber('0x10'), tonumber('z', 36)}
return {string.format('%d %s %5.2f %x %% %q', 7 / 2, 4 / 2, 1 / 3, 255, 'a"'), ('x'):rep(5 / 2), ('abc'):sub(4 / 2)}
return {table.concat({1, 4 / 2, 'x'}, ','), table.getn({1, 2}), table.maxn({[5] = 1}),
    select('#', unpack({1, 2, 3}, 2))}
local t = {3, 1, 2} table.insert(t, 4) table.insert(t, 1, 9) table.remove(t, 2) table.sort(t)
    return {t, table.remove(t)}
local t = {3, 1, 2} table.sort(t, function(a, b) return a > b end) return t
return {'a..b', "c\"..", [==[ .. ]] ]==], '\.\-\65\n', (function(...) return ... end)(1) --[[ .. ]] .. 2} -- ..
return {string.find('a.b', '.', 1, true), string.match('k:12:x', '(%a+):(%d+)'), string.match('abc', '()b()')}
return {(string.gsub('a b c', '%s', '_', 1)), (string.gsub('abc', '%w', '%0%0')), string.gsub('abc', '', '-')}
return {(string.gsub('a=1,b=2', '(%w)=(%w)', '%2%%%1')), (string.gsub('ab', '.', {a = 1})),
    string.gsub('ab', '^a', string.upper)}
local t = {} for a, b in string.gmatch('a=1, b=2', '(%w+)=(%w+)') do t[#t + 1] = a .. b end return t
local t = {} for a in ('a,,b'):gmatch('[^,]*') do t[#t + 1] = a end return {t, ('f(a(b))c'):match('%b()')}
return {cjson.encode({1, 'a/"\n', {x = 4 / 2}, {}, true, cjson.null}), cjson.decode('{"a":[1,2.5,"x"]}').a}
return {cjson.decode('null') == cjson.null, (pcall(cjson.decode, '{')), cjson.decode('7') .. ''}
return {bit.band(0xff, 0x0f, 6), bit.bor(1, 2), bit.bxor(5, 1), bit.bnot(0), bit.lshift(1, 31), bit.rshift(-1, 28)}
redis.call('set', KEYS[1], 10 / 2, 'px', 1e12 / 2) return {redis.call('incrby', KEYS[1], 6 / 3),
    redis.call('get', KEYS[1])}
redis.call('set', KEYS[1], 0.1) return {redis.call('get', KEYS[1]), redis.call('get', 'none') == false}
return {redis.call('set', KEYS[1], ARGV[1]), redis.call('type', KEYS[1]).ok, redis.pcall('lpush', KEYS[1], 1).err}
redis.call('set', KEYS[1], 'kept') redis.call('lpush', KEYS[1], 1) redis.call('del', KEYS[1])
redis.call('zadd', 'z9', 1.5, 'a') return {redis.call('zrange', 'z9', 0, -1, 'withscores'),
    redis.call('zscore', 'z9', 'a')}
redis.call('set', 'k9', 1) local found = redis.call('keys', 'k?') redis.call('del', 'k9') return {found,
    redis.call('keys', 'k?')}
return {pcall(error, 'plain', 0)}
return {select(2, pcall(redis.call, 'incr')) ~= nil, xpcall(function() error({}) end, type)}
return {redis.status_reply('FINE'), redis.sha1hex(''), #redis.call('time'), redis.replicate_commands(),
    redis.call('ping')}
return redis.error_reply('CUSTOM problem')
return redis.call('set', KEYS[1], {})
return undefined
error('failed')
return (
"""


def templates(text):
    return [template.split() for template in text.strip().replace("\n", ";").split(";")]


def expand(template, random, values=VALUES):
    # Times are far apart and far from now, so that no reply depends on the clock.
    seconds = random.randrange(1, 10**5) * 10**4
    unix = 4 * 10**9 + seconds
    times = {"SECONDS": [seconds], "MILLIS": [seconds * 1000], "UNIX": [unix], "UNIXMS": [unix * 1000]}
    words = [word for it in template for word in random.choice(it.split("|")).split("+") if word]
    return [random.choice((values | times).get(word, [word])) for word in words]
