//! Tests of complete, partial, oversized and invalid requests.

use super::*;
use crate::fixtures::assert_matches;

type Outcome = Result<Request, ParseError>;

/// Returns the requests in bytes that arrive in these pieces, up to the first error.
fn in_pieces<'a>(limits: Limits, pieces: impl IntoIterator<Item = &'a [u8]>) -> Vec<Outcome> {
    let mut parser = Parser::new(limits);
    let mut buffer = BytesMut::new();
    let mut requests = Vec::new();
    for piece in pieces {
        buffer.extend_from_slice(piece);
        while let Some(request) = parser.next(&mut buffer).transpose() {
            requests.push(request);
            if requests.last().is_some_and(Result::is_err) {
                return requests;
            }
        }
    }
    requests
}

fn all(input: &[u8]) -> Result<Vec<Request>, ParseError> {
    in_pieces(Limits::default(), [input]).into_iter().collect()
}

fn command(words: &[&str]) -> Request {
    let words = words.iter();
    Request::Command(words.map(|w| Bytes::from((*w).to_string())).collect())
}

#[test]
fn an_array_of_bulk_strings_is_a_command() {
    let input = b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n*1\r\n$4\r\nPING\r\n";
    let expected = vec![command(&["GET", "a"]), command(&["PING"])];
    assert_eq!(all(input), Ok(expected));
}

#[test]
fn a_line_is_a_command_and_empty_lines_are_ignored() {
    let expected = vec![command(&["set", "a", "1"])];
    assert_eq!(all(b"\r\n  set a\t1 \r\n\n*0\r\n*-1\r\n"), Ok(expected));
}

#[test]
fn requests_that_are_too_long_are_skipped() {
    let limits = Limits {
        bulk_bytes_max: 4,
        request_bytes_max: 6,
        ..Limits::default()
    };
    let input = b"*3\r\n$3\r\nSET\r\n$9\r\nxxxxxxxxx\r\n$1\r\ny\r\n*1\r\n$4\r\nPING\r\n*2\r\n$4\r\nabcd\r\n$4\r\nefgh\r\n";
    let requests = in_pieces(limits, input.chunks(1));
    let too_long = |bytes, limit| Request::TooLong { bytes, limit };
    let expected = [too_long(9, 4), command(&["PING"]), too_long(8, 6)];
    assert_eq!(requests, expected.map(Ok));
}

#[test]
fn a_bulk_length_of_600_megabytes_is_a_protocol_error() {
    let refused = all(b"*2\r\n$3\r\nGET\r\n$629145600\r\n").unwrap_err();
    let expected = "Protocol error: invalid bulk length '629145600'";
    assert_eq!(refused.to_string(), expected);
}

#[test]
fn malformed_requests_are_refused_with_the_cause() {
    let said = |input: &[u8]| all(input).unwrap_err().to_string();
    let check =
        |input: &[u8], cause: &str| assert_eq!(said(input), format!("Protocol error: {cause}"));
    check(b"*x\r\n", "invalid multibulk length 'x'");
    check(b"*1\r\n:1\r\n", "expected '$', got ':'");
    check(b"*1\r\n$-1\r\n", "invalid bulk length '-1'");
    let unterminated =
        "unbalanced quotes in request, or a bulk string that is not followed by CRLF";
    check(b"*1\r\n$1\r\nabc\r\n", unterminated);
    assert!(said(b"set \"\"\"test-key\"\"\" test-value\r\n").contains("unbalanced quotes"));
    assert!(said(b"POST / HTTP/1.1\r\n").contains("received an HTTP request"));
    assert!(said(b"host: localhost\r\n").contains("received an HTTP request"));
    assert!(said(&vec![b'x'; 70_000]).contains("too big inline request"));
}

/// A single command could make each connection keep up to a mebibyte.
#[test]
fn memory_for_many_arguments_is_released_after_the_command() {
    let check = |kept: usize, after: &str| assert!(kept <= ARGUMENTS_KEPT, "{after}");
    let mut parser = Parser::default();
    let whole = [b"*50000\r\n".as_slice(), &b"$0\r\n\r\n".repeat(50_000)].concat();
    let mut buffer = BytesMut::from(&whole[..]);
    let Ok(Some(Request::Command(arguments))) = parser.next(&mut buffer) else {
        panic!("the command is complete");
    };
    assert_eq!(arguments.len(), 50_000);
    parser.give_back(arguments);
    check(parser.spans.capacity(), "a complete command");

    let mut buffer = BytesMut::from(&whole[..whole.len() - 1]);
    assert_eq!(parser.next(&mut buffer), Ok(None));
    check(parser.spans.capacity(), "a command without its end");
    buffer.extend_from_slice(b"\n");
    assert_matches!(parser.next(&mut buffer), Ok(Some(Request::Command(_))));
    check(parser.arguments.capacity(), "a command received in pieces");
}

properties! {
    fn requests_do_not_depend_on_how_the_bytes_are_split(cuts: Vec<u8>) -> bool {
        let input = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$10\r\n0123456789\r\nPING hello\r\n*1\r\n$4\r\nQUIT\r\n";
        let whole = all(input).unwrap();
        let mut rest = &input[..];
        let cuts = cuts.iter().map(|cut| usize::from(*cut % 16)).chain([usize::MAX]);
        let pieces = cuts.map(|cut| rest.split_off(..cut.min(rest.len())).unwrap());
        in_pieces(Limits::default(), pieces).into_iter().eq(whole.into_iter().map(Ok))
    }

    /// A request that arrives one byte at a time never takes the fast path.
    fn requests_received_byte_by_byte_equal_whole_ones(pieces: Vec<u8>) -> bool {
        const PIECES: [&[u8]; 16] = [
            b"*", b"$", b"\r\n", b"1", b"2", b"0", b"-1", b"a", b"*1\r\n", b"$1\r\na\r\n", b"$0\r\n\r\n", b" ",
            b"*2\r\n", b"$9\r\n", b"$12\r\nabcdefghijkl\r\n", b"\n",
        ];
        let pieces = pieces.iter().map(|piece| PIECES[usize::from(piece % 16)]);
        let input = pieces.collect::<Vec<_>>().concat();
        let limits = Limits {
            bulk_bytes_max: 10,
            request_bytes_max: 12,
            arguments_max: 2,
            ..Limits::default()
        };
        let taken = |chunk| in_pieces(limits, input.chunks(chunk));
        taken(usize::MAX) == taken(1)
    }

    fn arbitrary_bytes_cause_no_panic_or_hang(input: Vec<u8>) -> bool {
        let _ = all(&input);
        true
    }
}
