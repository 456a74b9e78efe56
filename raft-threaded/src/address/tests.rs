//! Tests of the forms in which ids and addresses are typed.

use super::*;

/// Regression: `tcp://`, spaces and a slash became part of the host name, which no peer could resolve.
#[test]
fn unambiguous_spellings_of_addresses_are_accepted() {
    for (typed, meant) in [
        ("db1:6379", "db1:6379"),
        ("10.0.0.1:1", "10.0.0.1:1"),
        (" db1:6379\r\n", "db1:6379"),
        ("\u{feff}db1:6379\u{a0}", "db1:6379"),
        ("tcp://db1:6379", "db1:6379"),
        ("TCP://db1:6379/", "db1:6379"),
        ("db1:6379/", "db1:6379"),
        ("DB1.Example:6379", "DB1.Example:6379"),
        ("db1.example.:6379", "db1.example.:6379"),
        ("db_1:06379", "db_1:6379"),
        ("[::1]:65535", "[::1]:65535"),
        ("[fe80::1%2]:7101", "[fe80::1%2]:7101"),
        ("fe80::1%eth0:7101", "fe80::1%eth0:7101"),
        ("::1:17101", "[::1]:17101"),
        ("2001:db8:0:0:0:0:0:5:7101", "[2001:db8:0:0:0:0:0:5]:7101"),
    ] {
        assert_eq!(parse_address(typed), Ok(meant.to_string()), "{typed:?}");
        assert_eq!(parse_address(meant), Ok(meant.to_string()), "{meant:?}");
    }
}

#[test]
fn invalid_addresses_are_refused_with_the_cause() {
    let long = "a".repeat(64);
    let longer = "a.".repeat(127) + "a";
    for (typed, cause) in [
        ("", "found nothing"),
        (" / ", "found nothing"),
        ("127.0.0.1", "found no port"),
        ("[::1]", "found no port"),
        (":6379", "found no host"),
        ("db1:", "found the port ''"),
        ("db1:x", "found the port 'x'"),
        ("db1:0", "found the port '0'"),
        ("db1:65536", "found the port '65536'"),
        ("a:1,b:2", "found a list"),
        ("a:1,", "found a list"),
        ("a:1 b:2", "found ' ', which no host name contains"),
        ("db 1:6379", "found ' ', which no host name contains"),
        ("db1: 6379", "found ' ', which no host name contains"),
        ("http://db1:6379/raft", "found 'http://'"),
        ("db1:6379/raft", "found the path '/raft'"),
        ("::1", "write [::1]:7101"),
        ("fd00::2", "write [::1]:7101"),
        ("fd00::2:a", "write [::1]:7101"),
        ("::ffff:10.0.0.1", "write [::1]:7101"),
        ("::1:2", "write [::1:2]:PORT or [::1]:2"),
        ("fd00::a:2", "write [fd00::a:2]:PORT or [fd00::a]:2"),
        ("tcp://::1:7101/", "or [::1]:7101"),
        ("fe80::1:2%eth0", "found the port '2%eth0'"),
        ("10.0.1:7101", "found '10.0.1', which is no IPv4 address"),
        ("[db1]:6379", "found '[db1]', which is no IPv6 address"),
        (
            "10.0.0.256:1",
            "found '10.0.0.256', which is no IPv4 address",
        ),
        ("010.0.0.1:1", "found '010.0.0.1', which is no IPv4 address"),
        ("1=db1:6379", "found '=', which no host name contains"),
        ("\"db1:6379\"", "found '\"', which no host name contains"),
        ("bücher:6379", "found 'ü', which no host name contains"),
        ("db1..example:1", "found a part of 0 characters"),
        (&format!("{long}:1"), "found a part of 64 characters"),
        (
            &format!("{longer}:1"),
            "found a host name of 255 characters",
        ),
    ] {
        let said = parse_address(typed).unwrap_err().to_string();
        assert!(said.contains(cause), "{typed:?}: {said}");
        assert!(said.starts_with("expected HOST:PORT"), "{typed:?}: {said}");
    }
}

/// Regression: a leader committed `0.0.0.0` as its address, so each peer dialled its own machine.
#[test]
fn an_address_for_listening_is_no_address_of_a_member() {
    for host in ["0.0.0.0", "[::]", "::", "[0:0::0]", "[::ffff:0.0.0.0]", "0"] {
        let address = format!("{host}:7101");
        let said = parse_member_address(&address).unwrap_err().to_string();
        assert!(said.contains("only for listening"), "{host}: {said}");
        parse_nodes(&format!("1=db1:7101,2={address}")).unwrap_err();
        // A client reaches a node on its own machine in this way.
        parse_address(&address).unwrap();
    }
    for address in ["10.0.0.0:7101", "[::1]:7101", "db0:7101"] {
        assert_eq!(parse_member_address(address).as_deref(), Ok(address));
    }
    assert_eq!(check_not_for_listening("queue:0"), Ok(()));
}

#[test]
fn a_client_port_is_found_beside_a_stored_ipv6_address_without_brackets() {
    for stored in ["[fd00::a]:7101", "fd00::a:7101"] {
        let completed = complete_address(":6379", Some(&stored.to_string()));
        assert_eq!(completed.as_deref(), Some("[fd00::a]:6379"), "{stored}");
    }
}

#[test]
fn listen_addresses_are_ip_addresses_or_localhost() {
    for (typed, meant) in [
        (" 0.0.0.0:7101 ", "0.0.0.0:7101"),
        ("tcp://127.0.0.1:0/", "127.0.0.1:0"),
        ("LocalHost:7101", "127.0.0.1:7101"),
        ("[::]:7101", "[::]:7101"),
    ] {
        assert_eq!(parse_listen_address(typed), Ok(meant.parse().unwrap()));
    }
    for wrong in ["db1:7101", "0.0.0.0", ":7101", "::1:7101", "7101", ""] {
        assert_eq!(
            parse_listen_address(wrong),
            Err(InvalidAddress::NotForListening)
        );
    }
}

#[test]
fn node_ids_are_accepted_up_to_63_bits() {
    assert_eq!(parse_node_id("0"), Ok(NodeId(0)));
    let largest = parse_node_id("9223372036854775807");
    assert_eq!(largest, Ok(NodeId(NODE_ID_MAX)));
    for three in [" 3 ", "node-3", "Node-3", "03"] {
        assert_eq!(parse_node_id(three), Ok(NodeId(3)), "{three}");
    }
    for wrong in ["9223372036854775808", "-1", "x", "", "node-", "node-x"] {
        assert_eq!(parse_node_id(wrong), Err(InvalidNode::Id), "{wrong}");
    }
}

/// Regression: `1=a:1,2=b:2,3=c:3` became a cluster of one voter with a strange address.
#[test]
fn lists_of_nodes_accept_common_separators() {
    let meant = |text| {
        let nodes = parse_nodes(text).unwrap().into_iter();
        let nodes = nodes.map(|(node, address)| format!("{node}={address}"));
        nodes.collect::<Vec<_>>().join(" ")
    };
    for typed in [
        "1=a:1,2=b:2",
        "1=a:1, 2=b:2,",
        "1=a:1;2=b:2",
        "1 = a:1\r\n2 = b:2\r\n",
        "node-1=tcp://a:1/ node-2=tcp://b:2/",
    ] {
        assert_eq!(meant(typed), "1=a:1 2=b:2", "{typed}");
    }
    for (wrong, cause) in [
        ("", "expected ID=HOST:PORT"),
        (",", "expected ID=HOST:PORT"),
        ("1=a:1,b:2", "found 'b:2'"),
        ("x=a:1", "'x' names no node"),
        (
            "1=a:1,2=b:2,1=c:3",
            "node 1 is named twice, at a:1 and at c:3",
        ),
        ("1=a:1,2=b", "'b' is no address"),
    ] {
        let said = parse_nodes(wrong).unwrap_err().to_string();
        assert!(said.contains(cause), "{wrong}: {said}");
    }
}

#[test]
fn equivalent_spellings_of_an_address_are_recognized() {
    for (one, other) in [
        ("db1:7101", "DB1:7101"),
        ("db1.example:7101", "db1.example.:7101"),
        ("127.0.0.1:7101", "localhost:7101"),
        ("[::1]:7101", "[0:0:0:0:0:0:0:1]:7101"),
    ] {
        assert!(is_one_place(one, other), "{one} {other}");
    }
    for (one, other) in [
        ("db1:7101", "db1:7102"),
        ("db1:7101", "db2:7101"),
        ("127.0.0.1:7101", "127.0.0.2:7101"),
    ] {
        assert!(!is_one_place(one, other), "{one} {other}");
    }
}
