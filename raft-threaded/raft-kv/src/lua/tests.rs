//! Results of scripts, compared with those of Redis 7, and their limits.

use super::*;
use crate::resp::Protocol;

/// A server with a few commands. `halt` ends the run, and `logged` returns the last message.
#[derive(Default)]
struct Server {
    calls: usize,
    logged: String,
}

impl Host for Server {
    fn call(&mut self, words: Vec<Bytes>) -> Option<Reply> {
        self.calls += 1;
        Some(match &words[0][..] {
            b"halt" => return None,
            b"logged" => Reply::text(&self.logged),
            b"ping" => Reply::Simple("PONG"),
            b"echo" => Reply::Bulk(words[1].clone()),
            b"get" => Reply::Null,
            b"mget" => Reply::Array(vec![Reply::text("a"), Reply::Null]),
            b"del" => Reply::Integer(words.len().try_into().unwrap()),
            _ => Reply::Error("ERR no".to_string()),
        })
    }

    fn log(&mut self, level: u8, text: &[u8]) {
        self.logged = format!("{level}: {}", text.escape_ascii());
    }
}

#[test]
fn scripts_have_the_results_in_the_table() {
    let mut lua = Interpreter::default();
    let keys = ["key".into()];
    let arguments = ["one".into(), "2".into()];
    let cases = include_str!("cases.txt").lines();
    for case in cases.filter(|line| !line.is_empty() && !line.starts_with("# ")) {
        let (script, expected) = case.split_once(" => ").unwrap();
        let script = script.replace('¶', "\n").into();
        let mut server = Server::default();
        let is_long = expected.contains("instructions");
        lua.instructions_max = if is_long { 100_000 } else { INSTRUCTIONS_MAX };
        let mut out = Vec::new();
        match lua.run(&script, &keys, &arguments, Span(u64::MAX / 2), &mut server) {
            Ok(Reply::Bulk(text)) => out.extend(text),
            Ok(reply) => reply.encode(Protocol::Resp2, &mut out),
            Err(Aborted::Limit(error)) => out.extend(format!("!{error}").bytes()),
            Err(Aborted::Time) => out.extend(format!("!after {} calls", server.calls).bytes()),
        }
        let digest = sha1(&script).escape_ascii().to_string();
        let found = String::from_utf8_lossy(&out).replace("\r\n", " ");
        let found = found.trim_end().replace(&digest, "SHA");
        let begins = |start| found.starts_with(start);
        let is_right = found == expected || expected.strip_suffix('…').is_some_and(begins);
        assert!(is_right, "{case}\nfound: {found:.200}");
    }
}

#[test]
fn a_script_ends_when_its_time_has_passed() {
    let text = "while true do end".into();
    let host = &mut Server::default();
    let found = Interpreter::default().run(&text, &[], &[], Span(0), host);
    assert_eq!(found, Err(Aborted::Time));
}

#[test]
fn compiled_scripts_are_limited_and_bytecode_is_refused() {
    let mut lua = Interpreter::default();
    for number in 0..=COMPILED_MAX {
        lua.compile(&format!("return {number}").into()).unwrap();
    }
    assert_eq!(lua.compiled.len(), 1);
    let bytecode = lua.load(&"return 1".into()).unwrap().dump(false);
    let error = lua.compile(&bytecode.into()).unwrap_err();
    assert!(error.starts_with(NOT_COMPILED), "{error}");
}
