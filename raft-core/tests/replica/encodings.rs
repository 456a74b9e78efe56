//! The wrappers of serde types: their bytes, types that change, and images that cannot be read back.

#![expect(clippy::disallowed_types, reason = "users' states have hash maps")]

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::net::IpAddr;

use raft_core::Bytes;
use raft_core::replica::{
    Command, Described, Image, ImageError, Migrating, Serde, Sink, Source, Verified, decode_reply,
    encode_reply, read_exact,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};

trait Data: Serialize + DeserializeOwned + Clone + Debug + PartialEq + Send + 'static {}
impl<T: Serialize + DeserializeOwned + Clone + Debug + PartialEq + Send + 'static> Data for T {}

macro_rules! data {
    ($($item:item)*) => { $(#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)] $item)* };
}

data! {
    enum Old { Add(u64), Sub(u64), Clear }
    enum New { Add(u64), Mul(u64), Sub(u64), Clear { all: bool } }
    struct Port { port: u16 }
    struct Noted { #[serde(default, skip_serializing_if = "Option::is_none")] note: Option<String>, port: u16 }
    struct Grown { #[serde(default)] weight: u8, host: Option<String>, #[serde(alias = "port")] number: u16 }
    struct Retired { #[serde(default, skip_serializing)] note: Option<String>, port: u16 }
    struct Flat<T> { id: u8, #[serde(flatten)] rest: T }
    #[serde(tag = "type")] enum Tagged<T> { Set(T) }
    #[serde(untagged)] enum Untagged<T> { Number(u8), Other(T) }
    struct Host { address: IpAddr }
    enum Chain { End, Link(Box<Self>) }
}

const MARKER: &[u8] = b"\xff\xffdesc\xff\x01";

fn written(image: &impl Image) -> Result<Vec<u8>, ImageError> {
    let mut bytes = Vec::new();
    image.write(&mut bytes).map(|()| bytes)
}

/// Reads a value as another type. A command, an image and a query have to give the same result.
fn read_as<T: Data>(value: impl Data) -> Result<T, String> {
    let value = Described(value);
    assert!(value.is_readable(&value.encode()));
    let command = Described::<T>::decode(&value.encode());
    let image = Described::<T>::read(&mut &written(&value).unwrap()[..]);
    assert_eq!(image.ok(), command.clone().ok());
    assert_eq!(decode_reply(&encode_reply(&value)), command.clone().ok());
    command
        .map(|described| described.0)
        .map_err(|error| error.0)
}

#[track_caller]
fn survives<T: Data>(value: T) {
    assert_eq!(read_as(value.clone()), Ok(value));
}

#[track_caller]
fn refused<T: Data>(value: impl Data, cause: &str) {
    let error = read_as::<T>(value).unwrap_err();
    assert!(error.contains(cause), "{error}");
}

fn noted(note: Option<&str>) -> Noted {
    let note = note.map(String::from);
    Noted { note, port: 80 }
}

fn flat<T>(rest: T) -> Flat<T> {
    Flat { id: 1, rest }
}

#[test]
fn the_bytes_of_both_wrappers_are_fixed() {
    let value = (
        Old::Sub(300),
        Old::Clear,
        Port { port: 80 },
        (),
        Some(-1_i8),
    );
    let body = b"\x95\x81\xa3Sub\xcd\x01\x2c\xa5Clear\x81\xa4port\x50\xc0\xff";
    let bytes = [MARKER, body].concat();
    assert_eq!(Described(value.clone()).encode(), bytes);
    assert_eq!(encode_reply(&Described(value.clone())), bytes);
    assert_eq!(Described::encode_reply(&value).unwrap(), bytes);
    let image = [&(bytes.len() as u64).to_le_bytes()[..], &bytes].concat();
    assert_eq!(written(&Described(value.clone())), Ok(image));
    assert_eq!(
        Serde(value).encode(),
        &b"\x01\xfb\x2c\x01\x02\x50\x01\xff"[..]
    );
}

#[test]
fn described_supports_the_attributes_and_types_of_serde() {
    survives(vec![noted(None), noted(Some("a"))]);
    survives(json!({"a": [null, 1, -2, 0.5, "b", {}, []]}));
    survives(BTreeMap::from([((1_u8, -2_i64), u128::MAX), ((2, 0), 0)]));
    survives((i128::MIN, 'ü', 1.5_f32, std::ffi::CString::from(c"bytes")));
    survives(("x".repeat(70_000), vec![(); 70_000], "y".repeat(40)));
    let address = IpAddr::from([127, 0, 0, 1]);
    survives((flat(Host { address }), Tagged::Set(Host { address })));
    survives(vec![Untagged::Number(1), Untagged::Other(noted(None))]);
}

/// Regression: a variant that was inserted into an enum turned old commands into others.
#[test]
fn variants_may_move_and_missing_fields_take_their_defaults() {
    assert_eq!(read_as(Old::Sub(3)), Ok(New::Sub(3)));
    let grown = Grown {
        weight: 0,
        host: None,
        number: 80,
    };
    let port = Port { port: 80 };
    assert_eq!(read_as(port.clone()), Ok(grown.clone()));
    assert_eq!(read_as(flat(port.clone())), Ok(flat(grown.clone())));
    assert_eq!(read_as(Tagged::Set(port)), Ok(Tagged::Set(grown)));
    assert!(read_as::<Tagged<Retired>>(Tagged::Set(noted(Some("a")))).is_ok());
    refused::<Flat<Port>>(Port { port: 80 }, "missing field `id`");
}

#[test]
fn unknown_fields_and_variants_are_errors_except_in_replies() {
    let new = || noted(Some("a"));
    refused::<Old>(New::Mul(3), "unknown variant `Mul`");
    refused::<Old>(New::Clear { all: true }, "");
    refused::<Port>(new(), "unknown field `note`");
    refused::<Flat<Port>>(flat(new()), "unknown field `note`");
    refused::<Tagged<Port>>(Tagged::Set(new()), "unknown field `note`");
    refused::<Untagged<Port>>(Untagged::Other(new()), "unknown field `note`");
    refused::<(Noted, Port, Noted)>((new(), new(), new()), "unknown field `1.note`");
    refused::<BTreeMap<(u8, u8), Port>>(BTreeMap::from([((1, 2), new())]), "`note`");
    refused::<Vec<(u8, u8)>>(vec![(1, 2, 3)], "length");
    refused::<Untagged<(u8, u8)>>(Untagged::Other((1, 2, 3)), "");
    let reply = Described::encode_reply(&new()).unwrap();
    assert_eq!(Described::decode_reply(&reply), Some(Port { port: 80 }));
}

#[test]
fn deep_nesting_and_false_lengths_are_errors() {
    let chain = |links| [b"\x81\xa4Link".repeat(links), b"\xa3End".to_vec()].concat();
    let marked = |body: &[u8]| Bytes::from([MARKER, body].concat());
    assert!(Described::<Chain>::decode(&marked(&chain(128))).is_ok());
    let lengths = [0xc6, 0xdb, 0xdd, 0xdf].map(|kind| vec![kind, 255, 255, 255, 255, 0]);
    let others = [
        chain(129),
        chain(100_000),
        vec![0x91; 100_000],
        vec![],
        vec![1, 1],
    ];
    for body in lengths.into_iter().chain(others) {
        assert!(Described::<Chain>::decode(&marked(&body)).is_err());
        assert_eq!(Described::<Value>::decode_reply(&marked(&body)), None);
    }
    // A number of another program passes for the length of a string.
    let image = written(&Serde(u64::MAX >> 8)).unwrap();
    assert!(Serde::<String>::read(&mut &image[..]).is_err());
}

#[test]
fn neither_wrapper_reads_the_bytes_of_the_other() {
    // Any nine bytes are a compact array.
    let (described, compact) = (Described(7_u8), Serde(7_u8));
    assert!(Serde::<[u8; 9]>::decode(&described.encode()).is_err());
    assert!(Serde::<[u8; 9]>::read(&mut &written(&described).unwrap()[..]).is_err());
    assert_eq!(decode_reply::<[u8; 9]>(&described.encode()), None);
    assert!(Described::<u8>::decode(&compact.encode()).is_err());
    assert!(Described::<u8>::read(&mut &written(&compact).unwrap()[..]).is_err());
    assert_eq!(Described::<u8>::decode_reply(&compact.encode()), None);
    assert_eq!(decode_reply::<Described<u8>>(&compact.encode()), None);
}

#[test]
fn migrating_reads_and_writes_the_bytes_of_both_wrappers() {
    let (old, new) = (Serde(Old::Sub(3)), Described(New::Mul(3)));
    let cases = [
        (Migrating::Old(old.0.clone()), old.encode(), written(&old)),
        (Migrating::New(new.clone()), new.encode(), written(&new)),
    ];
    for (value, command, image) in cases {
        assert_eq!(decode_reply(&command), Some(value.clone()));
        let value = Serde(value);
        assert_eq!(
            (value.encode(), written(&value)),
            (command.clone(), image.clone())
        );
        assert_eq!(Serde::decode(&command), Ok(value.clone()));
        assert_eq!(Serde::read(&mut &image.unwrap()[..]), Ok(value));
    }
}

/// Writes two bytes and reads `N`.
struct Reads<const N: usize>;

impl<const N: usize> Image for Reads<N> {
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        sink.write(&[1, 2])
    }

    fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        read_exact(source, &mut [0; N]).map(|()| Self)
    }
}

/// Regression: such images replaced the log, and no node started again.
#[test]
fn an_image_that_cannot_be_read_back_is_not_written() {
    let deep = (0..200).fold(Chain::End, |chain, _| Chain::Link(Box::new(chain)));
    let results = [
        written(&Serde(vec![noted(None)])),
        written(&Serde(json!({"a": 1}))),
        written(&Serde(flat(noted(None)))),
        written(&Serde(Tagged::Set(noted(None)))),
        written(&Described(deep)),
        written(&Described(Some(None::<u8>))),
        written(&Verified(Reads::<1>)),
        written(&Verified(Reads::<3>)),
    ];
    for result in results {
        let error = result.unwrap_err();
        assert!(matches!(error, ImageError::Unreadable(_)), "{error}");
        assert!(!error.to_string().contains("control part"), "{error}");
    }
    assert_eq!(written(&Verified(Reads::<2>)), Ok(vec![1, 2]));
    let command = Described(Some(None::<u8>));
    assert!(!command.is_readable(&command.encode()));
}

#[test]
fn the_order_of_a_hash_map_is_no_difference() {
    let map: HashMap<String, u64> = (0..300)
        .map(|number| (number.to_string(), number * number))
        .collect();
    assert!(written(&Serde(map.clone())).is_ok());
    assert!(written(&Serde(Migrating::<(), _>::New(Described(map.clone())))).is_ok());
    survives(flat(map.clone()));
    survives(map);
}

/// Clients in other processes get replies in this form, and queries may have large ones.
#[test]
fn a_large_reply_can_be_decoded() {
    let reply = vec![7_u8; 5 << 20];
    assert_eq!(decode_reply(&encode_reply(&reply)), Some(reply));
}

/// Regression: `Some(())` in a reply, a query, a remote command or inside `Migrating` silently arrived as `None`.
#[test]
fn a_value_that_would_arrive_as_another_one_does_not_decode() {
    let reply = |reply| Described::<Option<()>>::decode_reply(&Described::encode_reply(&reply)?);
    assert_eq!([reply(Some(())), reply(None)], [None, Some(None)]);
    let value = Described(Some(None::<u8>));
    let query = decode_reply::<Described<Option<Option<u8>>>>(&encode_reply(&value));
    assert_eq!(query, None);
    assert!(Described::<Option<Option<u8>>>::decode(&value.encode()).is_err());
    let migrating = Serde(Migrating::<(), _>::New(value));
    assert!(!migrating.is_readable(&migrating.encode()));
    let error = written(&migrating).unwrap_err().to_string();
    assert!(error.contains("`Some(None)`"), "{error}");
}

/// Regression: JSON text is the usual way to put JSON into `Serde`. With a hash map in it, every snapshot failed.
#[test]
fn the_order_of_a_hash_map_within_a_string_is_no_difference() {
    data! {
        #[serde(into = "String", from = "String")] struct Text(HashMap<String, u64>);
    }
    impl From<Text> for String {
        fn from(text: Text) -> Self {
            serde_json::to_string(&text.0).unwrap()
        }
    }
    impl From<String> for Text {
        fn from(text: String) -> Self {
            Self(serde_json::from_str(&text).unwrap())
        }
    }
    let text = Text(
        (0..300)
            .map(|number| (number.to_string(), number))
            .collect(),
    );
    assert_eq!(written(&Serde(text.clone())).map(drop), Ok(()));
    survives(text);
}

#[test]
fn an_image_whose_bytes_shift_into_other_fields_is_not_written() {
    // Without the note, the port passes for it, and the length of the string for the port.
    let note = None;
    let error = written(&Serde((Noted { note, port: 0 }, "\x02ab".to_string()))).unwrap_err();
    assert!(error.to_string().contains("another value"), "{error}");
}

/// The check of the depth reads an array as values, so the decoder must not read it as bytes.
#[test]
fn an_array_is_no_wide_number() {
    let array = Bytes::from([MARKER, &[0xdc, 0, 16], &[0; 16]].concat());
    assert!(Described::<[u8; 16]>::decode(&array).is_ok());
    assert!(Described::<u128>::decode(&array).is_err());
}

/// Regression: a remote client sent `on: false`, and the cluster applied `on: true`.
#[test]
fn a_command_that_decodes_as_another_one_has_no_encoding() {
    #[derive(Debug, Serialize, Deserialize)]
    struct Switch {
        #[serde(default = "yes", skip_serializing_if = "core::ops::Not::not")]
        on: bool,
    }
    const fn yes() -> bool {
        true
    }
    let sent = |on| Described::<Switch>::decode(&Described(Switch { on }).encode());
    assert!(sent(true).unwrap().0.on);
    let error = sent(false).unwrap_err().to_string();
    assert!(error.contains("decodes as another value"), "{error}");
}

/// Checks that a value is refused as a command, a query, a reply and an image, also within `Migrating`.
#[track_caller]
fn never_arrives<T: Data>(value: T, cause: &str) {
    assert_eq!(
        Described::<T>::decode_reply(&Described::encode_reply(&value).unwrap()),
        None
    );
    let value = Described(value);
    assert_eq!(decode_reply::<Described<T>>(&encode_reply(&value)), None);
    let migrating = Serde(Migrating::<(), _>::New(value.clone()));
    let errors = [
        Described::<T>::decode(&value.encode()).unwrap_err().0,
        written(&value).unwrap_err().to_string(),
        written(&migrating).unwrap_err().to_string(),
    ];
    for error in errors {
        assert!(error.contains(cause), "{error}");
    }
}

const CHANGED: &str = "decodes as another value";

/// Regression: one sequence or map of unknown length turned the check off, and `Some(None)` silently became `None`.
#[test]
fn a_sequence_or_map_of_unknown_length_does_not_turn_the_check_off() {
    data! {
        struct Tags(#[serde(serialize_with = "without_zeros")] Vec<u8>);
        struct Pairs(#[serde(serialize_with = "without_zero_keys")] BTreeMap<u8, u8>);
        struct Cached { cached: Option<Option<u8>> }
    }
    fn without_zeros<S: Serializer>(tags: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(tags.iter().filter(|tag| **tag != 0))
    }
    fn without_zero_keys<S: Serializer>(map: &BTreeMap<u8, u8>, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(map.iter().filter(|(key, _)| **key != 0))
    }
    fn check(other: impl Data) {
        survives((other.clone(), Some(Some(1_u8)), None::<Option<u8>>));
        never_arrives((other.clone(), Some(None::<u8>)), CHANGED);
        never_arrives((Some(None::<u8>), other), CHANGED);
    }
    check(Tags(vec![1, 2]));
    check(Pairs([(1, 2)].into()));
    check(flat(Port { port: 80 }));
    never_arrives(flat(Cached { cached: Some(None) }), CHANGED);
    let bytes = [MARKER, b"\x92\x01\x02"].concat();
    assert_eq!(Described(Tags(vec![1, 0, 2])).encode(), bytes);
}

/// Serde fills a flattened `Option` whenever it can, and leaves it empty after any error.
#[test]
fn a_flattened_option_that_would_be_filled_or_emptied_is_refused() {
    data! {
        struct Optional { note: Option<String> }
        struct Wide { number: u128 }
    }
    survives(flat(None::<Port>));
    survives(flat(Some(Optional { note: None })));
    never_arrives(flat(None::<Optional>), CHANGED);
    assert!(written(&Described(flat(Some(Wide { number: u128::MAX })))).is_err());
}

/// Regression: such a type turned the check off, because it used only the binary form.
#[test]
fn a_type_with_only_a_text_form_is_checked_in_that_form() {
    data! {
        struct Text(#[serde(serialize_with = "only_text")] String);
    }
    fn only_text<S: Serializer>(text: &str, to: S) -> Result<S::Ok, S::Error> {
        match to.is_human_readable() {
            true => to.serialize_str(text),
            false => Err(serde::ser::Error::custom("only text")),
        }
    }
    survives((Text("a".into()), Some(Some(1_u8))));
    never_arrives((Text("a".into()), Some(None::<u8>)), CHANGED);
}

#[test]
fn a_value_that_cannot_be_compared_is_refused() {
    data! {
        /// Can be encoded, but not after it was decoded.
        struct Once(#[serde(serialize_with = "unless_decoded", deserialize_with = "decoded")] bool);
    }
    #[expect(
        clippy::trivially_copy_pass_by_ref,
        reason = "serde passes a reference"
    )]
    fn unless_decoded<S: Serializer>(is_decoded: &bool, to: S) -> Result<S::Ok, S::Error> {
        match is_decoded {
            true => Err(serde::ser::Error::custom("it was decoded")),
            false => to.serialize_bool(false),
        }
    }
    fn decoded<'de, D: Deserializer<'de>>(from: D) -> Result<bool, D::Error> {
        bool::deserialize(from).map(|_| true)
    }
    let value = (flat(Port { port: 80 }), Once(false));
    never_arrives(value, "it was decoded");
    let error = written(&Serde(Once(false))).unwrap_err().to_string();
    assert!(error.contains("it was decoded"), "{error}");
}
