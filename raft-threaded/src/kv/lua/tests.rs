//! Results of scripts, compared with those of Redis 7.

use raft_core::Span;

use super::*;
use crate::kv::compute::overlay::Rights;
use crate::kv::resp::Protocol;
use crate::kv::store::{KvCommand, KvStore};

/// The server's part of scripts, with a store.
#[derive(Default)]
struct Node {
    store: KvStore,
    scripts: Scripts,
}

impl Node {
    /// Runs a script with `key` and the arguments `one` and `2`, and applies what it wrote.
    fn run(&mut self, text: &'static str) -> Result<Reply, Stop> {
        let script = Script::Run {
            code: Code::Text(text.into()),
            keys: vec!["key".into()],
            arguments: vec!["one".into(), "2".into()],
            may_write: true,
        };
        self.request(&script)
    }

    fn request(&mut self, script: &Script) -> Result<Reply, Stop> {
        let mut scratch = KvStore::default();
        let mut state = Overlay::new(&self.store, Span(0), &mut scratch);
        state.begin(Rights::ALL);
        let reply = self.scripts.run(script, &mut state);
        if reply.is_err() {
            state.discard();
        }
        let (watched, steps) = state.finish();
        self.store.apply_at(1, KvCommand::All { watched, steps });
        reply
    }

    /// Returns the encoded reply, with spaces between its lines.
    fn says(&mut self, text: &'static str) -> String {
        let reply = self.run(text).unwrap_or_else(Stop::into_reply);
        let mut out = Vec::new();
        reply.encode(Protocol::Resp2, &mut out);
        String::from_utf8(out)
            .unwrap()
            .replace("\r\n", " ")
            .trim_end()
            .to_string()
    }
}

#[test]
fn lua_values_become_replies_as_in_redis() {
    let mut node = Node::default();
    for (script, expected) in [
        ("return 3.99", ":3"),
        ("return -3.99", ":-3"),
        ("return 'text'", "$4 text"),
        ("return true", ":1"),
        ("return false", "$-1"),
        ("return nil", "$-1"),
        ("return", "$-1"),
        ("return {1, 2, nil, 4}", "*2 :1 :2"),
        ("return {1, {'a', false}, x = 7}", "*2 :1 *2 $1 a $-1"),
        ("return {ok = 'OK'}", "+OK"),
        ("return {err = 'CODE text'}", "-CODE text"),
        ("return redis.error_reply('-CODE text')", "-CODE text"),
        ("return redis.error_reply('text')", "-ERR text"),
        ("return redis.status_reply('PONG')", "+PONG"),
        ("return KEYS[1] .. ARGV[1] .. #ARGV", "$7 keyone2"),
        ("return redis.call('set', KEYS[1], 1.5)", "+OK"),
        ("return redis.call('get', KEYS[1])", "$3 1.5"),
        ("return type(redis.call('get', 'none'))", "$7 boolean"),
        (
            "redis.setresp(3) return type(redis.call('get', 'none'))",
            "$3 nil",
        ),
        (
            "return redis.call('mget', KEYS[1], 'none')",
            "*2 $3 1.5 $-1",
        ),
        (
            "redis.call('set', 'n', 10) return redis.call('incr', 'n') + 1",
            ":12",
        ),
        (
            "redis.call('set', 'n', 2^53) return redis.call('get', 'n')",
            "$16 9007199254740992",
        ),
        ("return redis.call('echo', 0.1)", "$3 0.1"),
        ("return redis.call('ping')", "+PONG"),
        ("return redis.call('expire', KEYS[1], 100, 'XX')", ":0"),
        ("return redis.call('incrbyfloat', 'f', '0.1')", "$3 0.1"),
        ("return #redis.call('time')", ":2"),
        (
            "return redis.sha1hex('')",
            "$40 da39a3ee5e6b4b0d3255bfef95601890afd80709",
        ),
        ("#!lua flags=allow-oom\nreturn 1", ":1"),
        ("return redis.REDIS_VERSION", "$5 7.2.4"),
        ("return redis.REDIS_VERSION_NUM", ":459268"),
        ("return {double = 3.5}", "$3 3.5"),
        ("redis.setresp(3) return {double = 4}", "$1 4"),
        ("return {map = {a = {1, 'x'}}}", "*2 $1 a *2 :1 $1 x"),
        ("return {set = {a = true}}", "*1 $1 a"),
        ("return {big_number = '123'}", "$3 123"),
        (
            "return {verbatim_string = {format = 'txt', string = 'a'}}",
            "$1 a",
        ),
        ("return loadstring('return KEYS[1]')()", "$3 key"),
    ] {
        assert_eq!(node.says(script), expected, "{script}");
    }
}

/// Runs scripts, and checks how their replies begin.
fn check_errors(cases: &[(&'static str, &str)]) {
    let mut node = Node::default();
    for (script, expected) in cases {
        let found = node.says(script);
        assert!(found.starts_with(expected), "{script}: {found}");
    }
}

#[test]
fn errors_of_commands_are_worded_as_in_redis() {
    check_errors(&[
        (
            "return {redis.call('get')}",
            "-ERR Wrong number of args calling Redis command from script script: ",
        ),
        (
            "local x = redis.call()",
            "-ERR Please specify at least one argument",
        ),
        (
            "local x = redis.call('get', {})",
            "-ERR Lua redis lib command arguments must be strings or integers",
        ),
        (
            "local x = redis.call('eval', 'return 1', 0)",
            "-ERR This Redis command is not allowed from script",
        ),
        (
            "local x = redis.call('multi')",
            "-ERR This Redis command is not allowed from script",
        ),
        (
            "return redis.pcall('incrby', 'x', 'y')",
            "-ERR value is not an integer or out of range",
        ),
        (
            "local done, why = pcall(redis.call, 'get') return why",
            "-ERR Wrong number",
        ),
        ("error({err = 'CODE text'})", "-CODE text script: "),
    ]);
}

#[test]
fn errors_name_the_line_of_the_script() {
    check_errors(&[
        ("error('text')", "-ERR user_script:1: text script: "),
        ("\nerror('text')", "-ERR user_script:2: text script: "),
        (
            "local x = cjson.decode('{')",
            "-ERR user_script:1: invalid JSON: ",
        ),
        (
            "local x = redis.sha1hex()",
            "-ERR user_script:1: wrong number or type of arguments",
        ),
        (
            "return print",
            "-ERR user_script:1: Script attempted to access nonexistent global variable 'print' script: ",
        ),
    ]);
    let found = Node::default().says("\nlocal x = redis.call('nope')");
    assert!(found.ends_with(", on @user_script:2."), "{found}");
}

/// Otherwise a script could change what later ones of other clients do.
#[test]
fn tables_shared_by_scripts_are_read_only() {
    for script in [
        "global = 1",
        "string.rep = nil",
        "rawset(redis, 'call', 1)",
        "setmetatable(_G, {})",
        "getmetatable(_G).__index = {}",
    ] {
        check_errors(&[(
            script,
            "-ERR user_script:1: Attempt to modify a readonly table script: ",
        )]);
    }
}

#[test]
fn shebang_lines_are_checked_and_obeyed() {
    check_errors(&[
        ("return (", "-ERR Error compiling script"),
        (
            "#!python\n",
            "-ERR Unexpected engine in script shebang: python",
        ),
        ("#!lua a=b\n", "-ERR Unknown lua shebang option: a=b"),
        (
            "#!lua flags=a\n",
            "-ERR Unexpected flag in script shebang: a",
        ),
        (
            "#!lua flags=no-writes\nlocal x = redis.call('set', 'a', 1)",
            "-ERR Write commands are not allowed from read-only scripts. script: ",
        ),
    ]);
}

/// As in Redis: an error does not undo the writes before it.
#[test]
fn writes_persist_after_errors_but_not_after_exceeded_limits() {
    let mut node = Node::default();
    assert!(
        node.says("redis.call('set', 'a', 1) error('late')")
            .starts_with("-ERR ")
    );
    assert_eq!(node.store.get(b"a"), Some(&b"1"[..]));
    node.scripts = node.scripts.for_long_runs();
    for endless in [
        "redis.call('set', 'b', 1) while true do end",
        "redis.call('set', 'b', 1) while true do pcall(function() while true do end end) end",
        "redis.call('set', 'b', 1) local function f() pcall(f) end while true do f() end",
        "redis.call('set', 'b', 1) while true do redis.call('get', 'a') end",
        "redis.call('set', 'b', 1) while true do string.find(string.rep('a', 9999), '.-.-.-.-b') end",
        "redis.call('set', 'b', 1) for _ in string.gfind(string.rep('a', 9999), '.-.-.-.-b') do end",
    ] {
        let found = node.run(endless);
        assert!(
            matches!(&found, Err(Stop::Refused(error)) if error.contains("it had no effect")),
            "{endless}: {found:?}"
        );
        assert_eq!(node.store.get(b"b"), None);
    }
    let large = "redis.call('set', 'b', 1) local t = {} for i = 1, 200 do t[i] = string.rep('x', 1000000) .. i end";
    let expected = "ERR the script failed, and had no effect: not enough memory";
    assert_eq!(node.run(large), Err(Stop::Refused(expected.to_string())));
    assert_eq!(node.says("return 1"), ":1", "the next script runs");
}

#[test]
fn a_script_leaves_the_replicas_thread_at_its_limits() {
    let mut node = Node::default();
    for long in [
        "redis.call('set', 'a', 1) while true do end",
        "redis.call('set', 'a', 1) local t = {} for i = 1, 50 do t[i] = string.rep('x', 1000000) .. i end",
    ] {
        assert_eq!(node.run(long), Err(Stop::Long));
        assert_eq!(node.store.get(b"a"), None);
        // It does not even begin there again.
        assert!(node.scripts.known.values().all(|known| known.is_long));
        node.scripts.known.clear();
    }
}

/// Regression: `SCRIPT FLUSH` before a long script in one transaction stopped the node.
#[test]
fn a_long_run_keeps_its_limits_and_its_changes_of_scripts() {
    let mut node = Node::default();
    assert_eq!(node.run("while true do end"), Err(Stop::Long));
    node.run("return 3").unwrap();
    let mut other = Node {
        scripts: node.scripts.for_long_runs(),
        ..Node::default()
    };
    other.request(&Script::Flush).unwrap();
    let endless = other.run("while true do end");
    assert!(matches!(endless, Err(Stop::Refused(_))), "{endless:?}");
    other.request(&Script::Load("return 1".into())).unwrap();
    node.scripts.take_over(other.scripts.after_long_run());
    // The flush has removed the second script.
    assert_eq!(node.scripts.len(), 2);
    let is_long: Vec<bool> = node
        .scripts
        .known
        .values()
        .map(|known| known.is_long)
        .collect();
    assert!(is_long.contains(&true) && is_long.contains(&false));
    assert_eq!(node.says("return 1"), ":1");

    // A script that was short in a long run returns to the replica's thread.
    let slow = "for i = 1, tonumber(ARGV[2]) == 2 and 10 or 1e9 do end return 2";
    node.run(slow).unwrap();
    node.scripts
        .known
        .values_mut()
        .for_each(|known| known.is_long = true);
    assert_eq!(node.run(slow), Err(Stop::Long));
    other.scripts = node.scripts.for_long_runs();
    assert_eq!(other.run(slow), Ok(Reply::Integer(2)));
    node.scripts.take_over(other.scripts.after_long_run());
    assert_eq!(node.run(slow), Ok(Reply::Integer(2)));
}

/// Checks the text that each script returns.
fn check_texts(cases: &[(&'static str, &'static str)]) {
    let mut node = Node::default();
    for (script, expected) in cases {
        let found = node.run(script);
        assert_eq!(found, Ok(Reply::text(*expected)), "{script}");
    }
}

#[test]
fn lua_libraries_work_as_in_redis() {
    check_texts(&[
        (
            "return cjson.encode({1, 'a/b\"', true, cjson.null, {x = 0.5}})",
            r#"[1,"a\/b\"",true,null,{"x":0.5}]"#,
        ),
        ("return cjson.encode({})", "{}"),
        (
            "cjson.encode_max_depth(1) return tostring(pcall(cjson.encode, {{1}}))",
            "false",
        ),
        (
            "local t = {} for i = 1, 9000 do t[i] = 'x' .. i end return #cjson.encode(t) .. ''",
            "70894",
        ),
        (
            "local t = {} for i = 1, 7998 do t[i] = i end return redis.call('del', unpack(t)) .. ''",
            "0",
        ),
        (
            "return cjson.encode(cjson.decode('[1,{\"a\":[null,2.5]}]'))",
            r#"[1,{"a":[null,2.5]}]"#,
        ),
        ("return cjson.encode({10, 20, [4] = 30})", "[10,20,null,30]"),
        (
            "return table.concat({string.byte(cmsgpack.pack({1, 'a', {b = true}}, -200), 1, -1)}, ' ')",
            "147 1 161 97 129 161 98 195 209 255 56",
        ),
        (
            "local t, n = cmsgpack.unpack(cmsgpack.pack({1, 'a', {b = 0.5}}, -200)) return t[1] .. t[2] .. t[3].b .. n",
            "1a0.5-200",
        ),
        (
            "local t = {} t.t = t return type(cmsgpack.unpack(cmsgpack.pack(t)).t.t.t)",
            "table",
        ),
        (
            "local p = cmsgpack.pack('x', 'y') local next, x = cmsgpack.unpack_one(p) return next .. x .. \
             table.concat({cmsgpack.unpack_limit(p, 9, next)}, ' ')",
            "2x-1 y",
        ),
        (
            "return bit.tohex(bit.bxor(0xff, 0x0f), 4) .. bit.lshift(1, 31) .. bit.rshift(-1, 28)",
            "00f0-214748364815",
        ),
        (
            "return bit.tobit(0xffffffff) .. bit.arshift(-256, 8) .. bit.rol(1, 31) .. bit.bnot(0)",
            "-1-1-2147483648-1",
        ),
    ]);
}

#[test]
fn lua_patterns_work_as_in_redis() {
    check_texts(&[
        (
            "return (string.gsub('hello world', '(%w+)', '<%1>'))",
            "<hello> <world>",
        ),
        ("return (string.gsub('abc', '', '-'))", "-a-b-c-"),
        (
            "return string.find('f(x)', ')') .. tostring(pcall(string.match, 'f(x)', ')'))",
            "4false",
        ),
        ("return (string.gsub('hello', 'l', {l = 'L'}, 1))", "heLlo"),
        (
            "return (string.gsub('a=1, b=2', '(%w)=(%w)', function(k, v) return v .. k end))",
            "1a, 2b",
        ),
        ("return (string.gsub('  x ', '^%s*(.-)%s*$', '%1'))", "x"),
        ("return select(2, string.gsub('aaa', '^a', 'b')) .. ''", "1"),
        (
            "local t = {} for k, v in string.gmatch('a=1,b=2', '(%w)=(%w)') do t[#t + 1] = k .. v end return table.concat(t, ';')",
            "a1;b2",
        ),
        (
            "local t = {} for w in ('one two'):gmatch('%a+') do table.insert(t, 1, w) end return table.concat(t, ' ')",
            "two one",
        ),
        (
            "return string.find('a.b', '.', 1, true) .. string.match('k:12', ':(%d+)') .. ('x'):rep(3)",
            "212xxx",
        ),
        (
            "return tostring(string.find('abc', 'b', -1)) .. string.format('%05.1f|%s', 2.25, 'x')",
            "nil002.2|x",
        ),
    ]);
}

fn without_keys(code: Code) -> Script {
    Script::Run {
        code,
        keys: Vec::new(),
        arguments: Vec::new(),
        may_write: true,
    }
}

#[test]
fn scripts_are_cached_by_digest_up_to_a_limit() {
    let mut node = Node::default();
    let digest = Bytes::from_static(b"e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
    let by_digest = without_keys(Code::Digest(digest.clone()));
    let unknown = node.request(&by_digest);
    assert!(
        matches!(&unknown, Ok(Reply::Error(error)) if error.starts_with("NOSCRIPT ")),
        "{unknown:?}"
    );
    let text = Bytes::from_static(b"return 1");
    assert_eq!(
        node.request(&Script::Load(text)),
        Ok(Reply::Bulk(digest.clone()))
    );
    assert_eq!(node.request(&by_digest), Ok(Reply::Integer(1)));
    let exists = Script::Exists(vec![digest.to_ascii_uppercase().into(), "x".into()]);
    let known = |count| Ok(Reply::Array(vec![Reply::Integer(count), Reply::Integer(0)]));
    assert_eq!(node.request(&exists), known(1));
    for number in 0..SCRIPTS_MAX {
        let text = format!("return {number} + 1").into();
        node.request(&Script::Load(text)).unwrap();
    }
    assert_eq!(node.scripts.known.len(), SCRIPTS_MAX);
    assert_eq!(node.request(&exists), known(0));
    node.request(&Script::Flush).unwrap();
    assert!(node.scripts.known.is_empty());
}

/// Regression: 300 scripts in one transaction blocked the leader for two seconds, and another node took over.
#[test]
fn the_scripts_of_a_transaction_have_a_common_limit() {
    let store = KvStore::default();
    let (mut scratch, mut scripts) = (KvStore::default(), Scripts::default());
    let mut state = Overlay::new(&store, Span(0), &mut scratch);
    let script = without_keys(Code::Text("for i = 1, 400000 do end".into()));
    for _ in 0..2 {
        state.begin(Rights::ALL);
        let ran = (0..100).take_while(|_| scripts.run(&script, &mut state).is_ok());
        assert!((10..=30).contains(&ran.count()));
    }
}
