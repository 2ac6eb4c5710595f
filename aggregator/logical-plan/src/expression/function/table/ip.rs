//! Functions over IP addresses, which are strings. Flink has no equivalents.
//!
//! IPv4 addresses are processed in their mapped form, `::ffff:192.0.2.7`, so both forms are equal.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use super::prelude::*;
use crate::expression::Node;

/// The length of the prefix that all mapped IPv4 addresses share.
const MAPPED_BITS: u32 = 96;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new(
        "ip_in_subnet(ip, subnet, …)",
        &[Text, Subnet],
        Returns::Boolean,
        in_subnet,
    )
    .repeated(1)
    .aliases(&["isipaddressinrange", "cidr_match"])
    .flink(Flink::Unsupported)
    .doc("True if the address is in any of the subnets; also `ip << '10.0.0.0/8'`")
    .example("ip_in_subnet('10.1.2.3', '10.0.0.0/8', 'fd00::/8')", "true"),
    Function::new(
        "ip_subnet(ip, bits[, ipv6_bits])",
        &[Text, Integer, Integer],
        Returns::Text,
        subnet_of,
    )
    .optional(1)
    .aliases(&["ip_prefix"])
    .flink(Flink::Unsupported)
    .doc("The subnet of the address with a prefix of this length, at most 32 for IPv4")
    .example("ip_subnet('192.0.2.77', 24, 64)", r#""192.0.2.0/24""#),
    Function::new("is_private_ip(ip)", &[Text], Returns::Boolean, |call| {
        Ok(address(call.text(0)?).map_or(Value::Null, |it| Value::Bool(is_private(it))))
    })
    .flink(Flink::Unsupported)
    .doc("True for private (RFC 1918, `fc00::/7`), loopback and link-local addresses")
    .example("is_private_ip('172.20.0.1')", "true"),
    Function::new("is_ipv4(s)", &[Text], Returns::Boolean, |call| {
        Ok(Value::Bool(
            address(call.text(0)?).is_some_and(|it| it.is_ipv4()),
        ))
    })
    .flink(Flink::Unsupported)
    .doc("True if `s` is an IPv4 address, also a mapped one")
    .example("is_ipv4('::ffff:192.0.2.7')", "true"),
    Function::new("is_ipv6(s)", &[Text], Returns::Boolean, |call| {
        Ok(Value::Bool(
            address(call.text(0)?).is_some_and(|it| it.is_ipv6()),
        ))
    })
    .flink(Flink::Unsupported)
    .doc("True if `s` is any other IPv6 address")
    .example("is_ipv6('2001:db8::1')", "true"),
    Function::new("inet_aton(ip)", &[Text], Returns::Integer, |call| {
        Ok(match address(call.text(0)?) {
            Some(IpAddr::V4(address)) => Value::Int(address.to_bits().into()),
            _ => Value::Null,
        })
    })
    .aliases(&["ipv4stringtonum"])
    .flink(Flink::Unsupported)
    .doc("An IPv4 address as a number, for sorting and ranges")
    .example("inet_aton('10.0.0.1')", "167772161"),
    Function::new("inet_ntoa(n)", &[Long], Returns::Text, |call| {
        let address = u32::try_from(call.whole(0)?).map(Ipv4Addr::from_bits);
        Ok(address.map_or(Value::Null, |it| string(it.to_string())))
    })
    .aliases(&["ipv4numtostring"])
    .flink(Flink::Unsupported)
    .doc("The IPv4 address of a number; NULL outside 32 bits")
    .example("inet_ntoa(167772161)", r#""10.0.0.1""#),
];

fn in_subnet<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let Some(address) = address(call.text(0)?) else {
        return Ok(Value::Null);
    };
    if let [Constant::Subnets(subnets)] = &call.call.constants[..] {
        return Ok(Value::Bool(subnets.contain(address)));
    }
    for at in 1..call.values.len() {
        let (network, bits) = read_subnet(call.text(at)?)
            .ok_or_else(|| call.error("needs a subnet such as 10.0.0.0/8"))?;
        // A short IPv6 prefix such as `::/0` must not match IPv4 addresses.
        let is_of_family = address.is_ipv6() || bits >= MAPPED_BITS;
        if is_of_family && prefix(address, bits) == prefix(network, bits) {
            return Ok(Value::Bool(true));
        }
    }
    Ok(Value::Bool(false))
}

/// Literal subnets as sorted ranges of first and last address, omitting subnets inside others. The
/// first list is for IPv4 addresses, and the second for IPv6.
#[derive(Clone, Debug, PartialEq)]
pub struct Subnets(Arc<[Vec<(u128, u128)>; 2]>);

impl Subnets {
    /// Builds the ranges from a call's subnet arguments. `None` unless all are valid literals.
    pub fn of(arguments: &[Node]) -> Option<Subnets> {
        let subnets = arguments.iter().map(|argument| match argument {
            Node::Literal(Value::String(text)) => read_subnet(text),
            _ => None,
        });
        let subnets = subnets.map(|it| it.map(|(network, bits)| (prefix(network, bits), bits)));
        let mut subnets: Vec<_> = subnets.collect::<Option<_>>()?;
        subnets.sort_unstable();
        Some(Subnets(Arc::new([MAPPED_BITS, 0].map(|bits_min| {
            let mut ranges: Vec<(u128, u128)> = Vec::new();
            for (network, bits) in subnets.iter().filter(|it| it.1 >= bits_min) {
                let first = network.to_bits();
                if ranges.last().is_none_or(|(_, last)| *last < first) {
                    ranges.push((first, first | u128::MAX.checked_shr(*bits).unwrap_or(0)));
                }
            }
            ranges
        }))))
    }

    fn contain(&self, address: IpAddr) -> bool {
        let ranges = &self.0[usize::from(address.is_ipv6())];
        let address = prefix(address, Ipv6Addr::BITS).to_bits();
        let at = ranges.partition_point(|(_, last)| *last < address);
        ranges.get(at).is_some_and(|(first, _)| *first <= address)
    }
}

fn subnet_of<'r>(call: &Arguments<'_, 'r>) -> Outcome<'r> {
    let length = |at| {
        let bits = u32::try_from(call.whole(at)?).ok();
        (bits.filter(|bits| *bits <= Ipv6Addr::BITS))
            .ok_or_else(|| call.error("the length of a prefix must be 0 to 128"))
    };
    let (of_ipv4, of_ipv6) = (
        length(1)?.min(Ipv4Addr::BITS),
        length(call.values.len() - 1)?,
    );
    let (network, bits) = match address(call.text(0)?) {
        Some(it) if it.is_ipv4() => (prefix(it, MAPPED_BITS + of_ipv4), of_ipv4),
        Some(it) => (prefix(it, of_ipv6), of_ipv6),
        None => return Ok(Value::Null),
    };
    Ok(string(format!("{}/{bits}", network.to_canonical())))
}

/// Parses an address as it appears in logs: optionally with a port, brackets or an IPv6 zone.
pub(in crate::expression) fn address(text: &str) -> Option<IpAddr> {
    let text = text.trim();
    let address = text.parse().ok().or_else(|| {
        let with_port = text.parse::<SocketAddr>().map(|it| it.ip());
        let bare = text.strip_prefix('[').and_then(|it| it.split_once(']'));
        let bare = bare.map_or(text, |(inside, _)| inside).split('%').next()?;
        with_port.or_else(|_| bare.parse().map(IpAddr::V6)).ok()
    });
    address.map(|it: IpAddr| it.to_canonical())
}

/// Parses a subnet into its address and prefix length. The length counts IPv6 bits, so an IPv4 `/8`
/// gives 96 + 8. An address without a prefix length is a single-host subnet.
pub(in crate::expression) fn read_subnet(text: &str) -> Option<(IpAddr, u32)> {
    let text = text.trim();
    let Some((network, bits)) = text.split_once('/') else {
        return Some((text.parse().ok()?, Ipv6Addr::BITS));
    };
    let (network, bits): (IpAddr, u8) = (network.parse().ok()?, bits.parse().ok()?);
    let bits = u32::from(bits) + if network.is_ipv4() { MAPPED_BITS } else { 0 };
    (bits <= Ipv6Addr::BITS).then_some((network, bits))
}

/// Masks an address, in its IPv6-mapped form, to its first `bits` bits.
fn prefix(address: IpAddr, bits: u32) -> Ipv6Addr {
    let mapped = match address {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    };
    Ipv6Addr::from_bits(mapped.to_bits() & !u128::MAX.checked_shr(bits).unwrap_or(0))
}

fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(it) => it.is_private() || it.is_loopback() || it.is_link_local(),
        IpAddr::V6(it) => it.is_unique_local() || it.is_loopback() || it.is_unicast_link_local(),
    }
}
