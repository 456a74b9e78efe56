//! The built-in state machine.

use raft_core::replica::{Applied, Command, StateMachine};
use raft_core::{Bytes, EntryId};
use raft_sim::{RegisterCommand, RegisterQuery, Registers};

#[test]
fn commands_survive_printing_and_encoding() {
    for text in ["a=5", "b+=7", "z:3>18446744073709551615"] {
        let command: RegisterCommand = text.parse().unwrap();
        assert_eq!(command.to_string(), text);
        assert_eq!(RegisterCommand::decode(&command.encode()).unwrap(), command);
    }
    for text in ["", "A=1", "a", "ab=1", "a=x", "a:1", "a=-1"] {
        assert!(text.parse::<RegisterCommand>().is_err(), "{text}");
    }
    assert!("a".parse::<RegisterQuery>().is_ok());
    assert!("aa".parse::<RegisterQuery>().is_err());
    for length in 0..18 {
        let short = Bytes::from(vec![0; length]);
        assert!(RegisterCommand::decode(&short).is_err());
    }
}

#[test]
fn the_registers_emit_their_changes_and_compare_only_their_values() {
    let (mut watched, mut plain) = (Registers::default(), Registers::default());
    watched.outbox();
    for text in ["a=5", "a:1>2", "b+=7"] {
        let (id, command) = (EntryId::ZERO, text.parse().unwrap());
        watched.apply(Applied { id, command });
        plain.apply(Applied { id, command });
    }
    assert_eq!(watched, plain);
    let events = watched.outbox().unwrap().take();
    let keys: Vec<_> = events.into_iter().map(|(key, _)| key).collect();
    assert_eq!(keys, ["a", "b+", "b"]);
}
