//! Secrets as people save them, and handshakes between holders and strangers.

use std::collections::VecDeque;
use std::io::{ErrorKind, IoSlice, Read, Write};

use super::*;

const ONE: &str = "9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60";
const OTHER: &str = "4ccd089b28ff96da9db6c346ec114e0f5b8a319f35aba624da8cf6ed4fb8a6fb";
const DATA: &[u8] = b"the data of the cluster";

fn key(text: &str) -> Arc<SecretKey> {
    text.parse::<Secret>().unwrap().key
}

/// One end of a connection in memory.
#[derive(Default)]
struct End {
    arrived: VecDeque<u8>,
    sent: Vec<u8>,
}

impl Read for End {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.arrived.is_empty() {
            return Err(ErrorKind::WouldBlock.into());
        }
        self.arrived.read(buffer)
    }
}

impl Write for End {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.sent.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Lets both sessions send [`DATA`] at once, and returns what each has received.
fn exchange(mut sessions: [TlsSession; 2]) -> [Vec<u8>; 2] {
    let mut ends = [End::default(), End::default()];
    let mut received = [Vec::new(), Vec::new()];
    for (session, end) in sessions.iter_mut().zip(&mut ends) {
        session.write(end, &[IoSlice::new(DATA)]).unwrap();
    }
    for turn in 0..8 {
        let side = turn % 2;
        let mut buffer = [0; 64];
        if let Ok(count) = sessions[side].read(&mut ends[side], &mut buffer) {
            received[side].extend(&buffer[..count]);
        }
        let sent = std::mem::take(&mut ends[side].sent);
        assert!(!sent.windows(DATA.len()).any(|bytes| bytes == DATA));
        ends[1 - side].arrived.extend(sent);
    }
    received
}

fn check_exchange(dialer: &SecretKey, listener: &SecretKey, expected: &[u8]) {
    let sessions = [dialer.dial().unwrap(), listener.accept().unwrap()];
    assert_eq!(exchange(sessions), [expected, expected]);
}

#[test]
fn only_holders_of_one_secret_exchange_data() {
    check_exchange(&key(ONE), &key(&ONE.to_uppercase()), DATA);
    check_exchange(&key(ONE), &key(OTHER), b"");
}

/// Returns a stranger that signs with another secret, presents the public key of `shown`, and
/// accepts the holders of [`ONE`].
fn stranger(shown: &str) -> SecretKey {
    let private = |text| {
        let bytes = [&PKCS8_PREFIX, &decode(text).unwrap()[..]].concat();
        let loader = provider().key_provider;
        let key = loader.load_private_key(PrivateKeyDer::Pkcs8(bytes.into()));
        key.unwrap()
    };
    let public = private(shown).public_key().unwrap().to_vec();
    let forged = Arc::new(CertifiedKey::new(vec![public.into()], private(OTHER)));
    let mut stranger = SecretKey::new(ONE, &decode(ONE).unwrap()).unwrap();
    Arc::make_mut(&mut stranger.dials).client_auth_cert_resolver =
        Arc::new(AlwaysResolvesClientRawPublicKeys::new(Arc::clone(&forged)));
    Arc::make_mut(&mut stranger.accepts).cert_resolver =
        Arc::new(AlwaysResolvesServerRawPublicKeys::new(forged));
    stranger
}

#[test]
fn a_stranger_that_accepts_the_node_gets_no_data_even_with_its_public_key() {
    for shown in [OTHER, ONE] {
        check_exchange(&stranger(shown), &key(ONE), b"");
        check_exchange(&key(ONE), &stranger(shown), b"");
    }
}

/// Nodes of all versions must derive the same name. The key is the first test vector of RFC 8032.
#[test]
fn the_name_of_a_secret_is_the_end_of_its_public_key() {
    assert_eq!(key(ONE).name.to_str(), "raft-secret-1a5107f7681a02af");
}

#[test]
fn a_hello_names_its_secret_once_it_is_complete() {
    let mut hello = Vec::new();
    key(ONE).dial().unwrap().send(&mut hello).unwrap();
    let one = key(ONE);
    for length in 1..hello.len() {
        assert_eq!(one.is_asked_for(&hello[..length]), None, "{length}");
    }
    assert_eq!(one.is_asked_for(&hello), Some(true));
    assert_eq!(key(OTHER).is_asked_for(&hello), Some(false));
    assert_eq!(one.is_asked_for(b"PING\r\n"), Some(false));
}

#[test]
fn files_are_read_as_editors_save_them() {
    let utf_16 = format!("\u{feff}{ONE}\r\n");
    let utf_16 = utf_16.encode_utf16().flat_map(u16::to_le_bytes);
    for bytes in [
        ONE.into(),
        format!("\u{feff} {ONE} \r\n\r\n").into_bytes(),
        utf_16.collect(),
    ] {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), bytes).unwrap();
        let secret = Secret::from_file(file.path()).unwrap();
        assert_eq!(secret.key.name, key(ONE).name);
        assert!(!format!("{secret:?}").contains(&ONE[..8]));
    }
}

#[test]
fn a_text_that_is_not_32_random_bytes_is_refused_and_not_shown() {
    for (text, expected) in [
        (String::new(), "0 digits"),
        (ONE[1..].to_string(), "63 digits"),
        (format!("{ONE}\n{OTHER}"), "other characters"),
        ("correct horse battery".to_string(), "other characters"),
        ("0123456789abcdef".repeat(4), "digits that repeat"),
    ] {
        let said = text.parse::<Secret>().unwrap_err().to_string();
        assert!(said.contains(&format!("found {expected};")), "{said}");
    }
}
