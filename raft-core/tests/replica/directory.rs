//! The exchange of the addresses at which members serve clients.

use raft_core::replica::{Notice, Output, ReplicaInput};
use raft_core::{
    ADDRESS_BYTES_MAX, Body, Boot, Configuration, Entry, Input, Options, Payload, Session, Span,
};

use super::journal::Journal;
use super::subject::{LEADS, Subject, append, id, member, sent};

/// The boot of the subject.
const BOOT: Boot = Boot(1);
const NOBODY: [u64; 0] = [];

/// Returns a question of the subject's boot, or the reply to one.
fn message(address: &str, is_reply: bool) -> Body {
    message_for(BOOT, address, is_reply)
}

fn message_for(asker: Boot, address: &str, is_reply: bool) -> Body {
    let address = address.to_string();
    Body::ClientAddress {
        address,
        is_reply,
        asker,
    }
}

/// Returns the nodes that are asked, and the session of the questions.
fn questions(outputs: &[Output<Journal>]) -> (Vec<u64>, Session) {
    let mut sent = sent(outputs);
    sent.retain(|(.., body)| *body == message("one", false));
    let session = sent.first().map(|question| question.1).unwrap_or_default();
    (sent.iter().map(|question| question.0).collect(), session)
}

/// Returns a follower that has asked nodes 2 and 3, and the session of its questions.
fn asking() -> (Subject<Journal>, Session) {
    let mut subject = Subject::follower(Options::default(), Journal::default());
    let outputs =
        subject.act(|replica, at| replica.report(at, ReplicaInput::ClientAddress("one".into())));
    let (asked, session) = questions(&outputs);
    assert_eq!(asked, [2, 3]);
    (subject, session)
}

/// Returns a follower that has the replies of nodes 2 and 3.
fn informed() -> (Subject<Journal>, Session) {
    let (mut subject, session) = asking();
    subject.receive(2, session, message("two", true));
    subject.receive(3, session, message("three", true));
    assert_eq!(directory(&mut subject).unwrap(), "1=one 2=two 3=three");
    (subject, session)
}

/// Returns the nodes that are asked within some election timeouts.
fn asked_within(subject: &mut Subject<Journal>, timeouts: u64) -> Vec<u64> {
    let span = Span(timeouts * Options::default().election_timeout.0);
    questions(&subject.follow_for(span)).0
}

fn directory(subject: &mut Subject<Journal>) -> Option<String> {
    let Output::Notice(Notice::DirectoryChanged(members)) =
        subject.reports.drain(..).next_back()?
    else {
        panic!("expected the directory");
    };
    let members = members
        .into_iter()
        .map(|(member, address)| format!("{}={}", member.node, address.as_deref().unwrap_or("?")));
    Some(members.collect::<Vec<_>>().join(" "))
}

/// Receives the next entry, a configuration with these voters.
fn configure<const N: usize>(subject: &mut Subject<Journal>, voters: [u64; N]) -> Vec<u64> {
    let previous = subject.replica.status().last;
    let entry = Entry {
        id: id(1, previous.index.0 + 1),
        payload: Payload::Configuration(Configuration::of_voters(voters.map(member)).into()),
    };
    let mut outputs = subject.receive(2, LEADS, append(previous, previous.index.0, vec![entry]));
    outputs.extend(subject.tell(Input::Tick));
    questions(&outputs).0
}

#[test]
fn a_member_is_asked_once_in_an_election_timeout_until_it_replies() {
    let (mut subject, session) = asking();
    subject.receive(2, session, message("two", true));
    assert_eq!(directory(&mut subject).unwrap(), "1=one 2=two 3=?");
    assert_eq!(asked_within(&mut subject, 3), [3, 3, 3]);
    assert_eq!(directory(&mut subject), None);
}

#[test]
fn nothing_is_sent_or_reported_once_all_addresses_are_known() {
    let (mut subject, session) = informed();
    assert_eq!(
        sent(&subject.receive(3, session, message("three", true))),
        []
    );
    assert_eq!(asked_within(&mut subject, 10), NOBODY);
    assert_eq!(directory(&mut subject), None);
}

#[test]
fn a_question_tells_the_new_address_and_gets_a_reply() {
    let (mut subject, session) = informed();
    let outputs = subject.receive_of(Boot(2), 3, session, message_for(Boot(2), "moved", false));
    let reply = message_for(Boot(2), "one", true);
    assert_eq!(sent(&outputs), [(3, session, reply)]);
    assert_eq!(directory(&mut subject).unwrap(), "1=one 2=two 3=moved");
}

/// If the first question of a boot is lost, the member would keep the address of the boot before.
#[test]
fn a_member_is_asked_until_it_has_the_address_of_this_boot() {
    let (mut subject, session) = asking();
    subject.receive(2, session, message_for(Boot(0), "two", true));
    subject.receive(3, session, message("three", false));
    assert_eq!(directory(&mut subject).unwrap(), "1=one 2=two 3=three");
    assert_eq!(asked_within(&mut subject, 1), [2, 3]);
}

#[test]
fn a_late_message_does_not_replace_a_later_address() {
    let (mut subject, session) = informed();
    subject.receive_of(Boot(3), 3, session, message("moved", false));
    subject.receive_of(Boot(2), 3, session, message("before", false));
    // The node sent this one before it had an address.
    subject.receive_of(Boot(3), 3, session, message("", true));
    assert_eq!(directory(&mut subject).unwrap(), "1=one 2=two 3=moved");
}

#[test]
fn a_member_without_an_address_replies_and_is_not_asked_again() {
    let (mut subject, session) = asking();
    let mut plain = Subject::follower(Options::default(), Journal::default());
    let outputs = plain.receive(3, session, message("three", false));
    assert_eq!(sent(&outputs), [(3, session, message("", true))]);
    assert_eq!(directory(&mut plain), None);
    subject.receive(3, session, message("", true));
    assert_eq!(asked_within(&mut subject, 1), [2]);
    assert_eq!(directory(&mut subject).unwrap(), "1=one 2=? 3=?");
}

/// The node would refuse the question until it has joined.
#[test]
fn a_new_member_has_an_election_timeout_to_join_before_it_is_asked() {
    let (mut subject, _) = informed();
    asked_within(&mut subject, 2);
    assert_eq!(configure(&mut subject, [1, 2, 3, 4]), NOBODY);
    assert_eq!(directory(&mut subject).unwrap(), "1=one 2=two 3=three 4=?");
    assert_eq!(asked_within(&mut subject, 1), [4]);
}

#[test]
fn a_node_asks_only_while_it_is_a_member() {
    let (mut subject, _) = asking();
    assert_eq!(configure(&mut subject, [2, 3]), NOBODY);
    assert_eq!(asked_within(&mut subject, 2), NOBODY);
    assert_eq!(configure(&mut subject, [1, 2, 3]), [2, 3]);
}

#[test]
fn addresses_of_other_nodes_than_members_are_not_kept() {
    let (mut subject, session) = informed();
    configure(&mut subject, [1, 2]);
    subject.receive(3, session, message("three", false));
    assert_eq!(directory(&mut subject).unwrap(), "1=one 2=two");
    configure(&mut subject, [1, 2, 3]);
    assert_eq!(directory(&mut subject).unwrap(), "1=one 2=two 3=?");
    assert_eq!(asked_within(&mut subject, 1), [3]);
}

#[test]
fn an_address_that_is_too_long_is_refused() {
    let (mut subject, session) = informed();
    let long = message(&"x".repeat(ADDRESS_BYTES_MAX + 1), false);
    assert_eq!(sent(&subject.receive_of(Boot(2), 3, session, long)), []);
    assert_eq!(directory(&mut subject), None);
}
