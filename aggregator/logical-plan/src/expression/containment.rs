//! A join condition that holds if a value of the left row lies in a range of the right row:
//! `ip_in_subnet(l.ip, r.cidr)`, `l.x BETWEEN r.low AND r.high`, or the same as two inequalities.
//!
//! Values and bounds are mapped to 128-bit ordinals that preserve their order. Different values may
//! have the same ordinal, so an index of ordinals only finds candidates for the condition.

use std::net::IpAddr;

use streamgauge_common::timestamp::Epoch;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::Row;

use super::function::{read_address, read_subnet};
use super::{Comparison, Expression, Node};

#[derive(Debug)]
pub struct Containment {
    pub value: Expression,
    pub bounds: Bounds,
}

#[derive(Debug)]
pub enum Bounds {
    Subnet(Expression),
    Between(Expression, Expression),
}

/// A kind of mutually comparable values. The discriminants are stored in job state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Domain {
    Ipv4,
    Ipv6,
    Number,
    Time,
    Text,
}

/// The ordinals from `low` to `high`, inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interval {
    pub domain: Domain,
    pub low: u128,
    pub high: u128,
}

/// The value that a left row looks up.
#[derive(Clone, Copy, Debug)]
pub struct Point {
    pub domain: Domain,
    pub ordinal: u128,
}

impl Containment {
    /// Finds a range condition among the conjuncts `parts`. `side_of` returns 0 for a node that
    /// reads only the left row, and 1 for one that reads only the right row.
    pub fn find(parts: &[&Expression], side_of: impl Fn(&Node) -> Option<usize>) -> Option<Self> {
        let is_pair =
            |left: &Node, right: &Node| side_of(left) == Some(0) && side_of(right) == Some(1);
        let of = |node: &Node| Expression::of_node(node.clone());
        // The inequalities found so far, as pairs of the lesser and the greater operand.
        let mut orders = Vec::<(&Node, &Node)>::new();
        for part in parts {
            use Comparison::{Greater, GreaterOrEqual, Less, LessOrEqual};
            match &part.node {
                Node::Call(call) if call.function.name() == "ip_in_subnet" => {
                    if let [address, subnet] = &call.arguments[..]
                        && is_pair(address, subnet)
                    {
                        let (value, bounds) = (of(address), Bounds::Subnet(of(subnet)));
                        return Some(Containment { value, bounds });
                    }
                }
                Node::Between {
                    value,
                    low,
                    high,
                    negated: false,
                } => orders.extend([(&**low, &**value), (&**value, &**high)]),
                Node::Compare(Less | LessOrEqual, lesser, greater)
                | Node::Compare(Greater | GreaterOrEqual, greater, lesser) => {
                    orders.push((lesser, greater));
                }
                _ => {}
            }
        }
        let mut lower = orders.iter().filter(|(low, value)| is_pair(value, low));
        lower.find_map(|(low, value)| {
            let is_upper = |(same, high): &&(&Node, &Node)| same == value && is_pair(value, high);
            let bounds = Bounds::Between(of(low), of(orders.iter().find(is_upper)?.1));
            let value = of(value);
            Some(Containment { value, bounds })
        })
    }

    /// The expressions over the right row.
    pub fn bounds(&self) -> Vec<&Expression> {
        match &self.bounds {
            Bounds::Subnet(subnet) => vec![subnet],
            Bounds::Between(low, high) => vec![low, high],
        }
    }

    /// The range of a right row. `None` if the range is empty or has a NULL bound.
    #[inline]
    pub fn interval(&self, row: &Row<'_>) -> Result<Option<Interval>, String> {
        let (low, high) = match &self.bounds {
            Bounds::Subnet(subnet) => {
                let subnet = evaluate(subnet, row)?;
                return match subnet_interval(&subnet.to_text()) {
                    None if !subnet.is_null() => {
                        failed("ip_in_subnet: needs a subnet such as 10.0.0.0/8", row)
                    }
                    interval => Ok(interval),
                };
            }
            Bounds::Between(low, high) => (evaluate(low, row)?, evaluate(high, row)?),
        };
        match self.point_of(&low).zip(self.point_of(&high)) {
            Some((low, high)) if low.domain == high.domain => {
                let (domain, low, high) = (low.domain, low.ordinal, high.ordinal);
                Ok((low <= high).then_some(Interval { domain, low, high }))
            }
            _ if low.is_null() || high.is_null() => Ok(None),
            _ => failed("a range needs two numbers, two times or two texts", row),
        }
    }

    /// The point that a left row looks up. `None` if its value cannot be in any range, as for NULL.
    pub fn point(&self, row: &Row<'_>) -> Result<Option<Point>, String> {
        let value = evaluate(&self.value, row)?;
        let point = match (&self.bounds, &value) {
            (_, Value::Null) => return Ok(None),
            (Bounds::Subnet(_), Value::String(text)) => {
                return Ok(read_address(text).map(address_point));
            }
            (Bounds::Subnet(_), _) => None,
            (Bounds::Between(..), _) => self.point_of(&value),
        };
        match point {
            None => failed(&format!("no range can hold {}", value.type_name()), row),
            point => Ok(point),
        }
    }

    /// Like [`Containment::point`], but converts the value to the domain `ranges`. Used if no range
    /// has the value's own domain. As in any comparison, an epoch number becomes a time, and a text
    /// a number.
    #[inline]
    pub fn converted(&self, row: &Row<'_>, ranges: Domain) -> Result<Option<Point>, String> {
        let value = evaluate(&self.value, row)?;
        let (point, name) = match ranges {
            Domain::Ipv4 | Domain::Ipv6 => return Ok(None),
            Domain::Time => (
                Epoch::of(&value).map(|it| time_point(it.milliseconds)),
                "times",
            ),
            Domain::Number => (
                value
                    .to_number()
                    .and_then(|it| it.to_f64())
                    .map(number_point),
                "numbers",
            ),
            Domain::Text => (text_point(&value), "texts"),
        };
        match point {
            None => failed(
                &format!("cannot compare {} with ranges of {name}", value.type_name()),
                row,
            ),
            point => Ok(point),
        }
    }

    fn point_of(&self, value: &Value<'_>) -> Option<Point> {
        let is_declared_text = || match &self.bounds {
            _ if self.value.node.declared_type().scale().is_some() => false,
            Bounds::Between(low, high) => [&self.value, low, high]
                .iter()
                .any(|it| it.node.is_declared_text()),
            Bounds::Subnet(_) => true,
        };
        let spelled = value.spelled_number().filter(|_| !is_declared_text());
        if let Some(number) = spelled.as_ref().unwrap_or(value).to_f64() {
            return Some(number_point(number));
        }
        let time_ms = value.instant().map(|it| it.0).or_else(|| value.open_end());
        time_ms.map(time_point).or_else(|| text_point(value))
    }
}

fn text_point(value: &Value<'_>) -> Option<Point> {
    let Value::String(text) = value else {
        return None;
    };
    let start = text.bytes().chain(std::iter::repeat(0)).take(16);
    Some(Point {
        domain: Domain::Text,
        ordinal: start.fold(0, |all, byte| all << 8 | u128::from(byte)),
    })
}

fn evaluate<'r>(expression: &'r Expression, row: &'r Row<'_>) -> Result<Value<'r>, String> {
    (expression.evaluate(row)).map_err(|error| format!("on: {error}"))
}

/// Returns `reason` as an error, or `None` if the job turns bad values into NULL.
fn failed<T>(reason: &str, row: &Row<'_>) -> Result<Option<T>, String> {
    match row.tolerate(&reason) {
        true => Ok(None),
        false => Err(format!("on: {reason}")),
    }
}

fn number_point(number: f64) -> Point {
    // Adding 0.0 turns a negative zero into zero.
    let bits = (number + 0.0).to_bits();
    Point {
        domain: Domain::Number,
        ordinal: u128::from(if bits >> 63 == 0 {
            bits | 1 << 63
        } else {
            !bits
        }),
    }
}

fn time_point(time_ms: i64) -> Point {
    Point {
        domain: Domain::Time,
        ordinal: time_ms.abs_diff(i64::MIN).into(),
    }
}

fn address_point(address: IpAddr) -> Point {
    let (domain, ordinal) = match address {
        IpAddr::V4(it) => (Domain::Ipv4, it.to_bits().into()),
        IpAddr::V6(it) => (Domain::Ipv6, it.to_bits()),
    };
    Point { domain, ordinal }
}

fn subnet_interval(text: &str) -> Option<Interval> {
    let (network, bits) = read_subnet(text)?;
    // The subnet is IPv4 only if it lies within the IPv4-mapped range, with a prefix of 96 or more.
    let Point { domain, ordinal } = match bits >= u128::BITS - u32::BITS {
        true => address_point(network.to_canonical()),
        false => address_point(network),
    };
    let hosts = u128::MAX.checked_shr(bits).unwrap_or(0);
    Some(Interval {
        domain,
        low: ordinal & !hosts,
        high: ordinal | hosts,
    })
}

impl Interval {
    #[inline]
    pub fn encode(self, out: &mut Vec<u8>) {
        out.push(self.domain as u8);
        out.extend_from_slice(&self.low.to_be_bytes());
        out.extend_from_slice(&self.high.to_be_bytes());
    }

    #[inline]
    pub fn decode(bytes: &[u8]) -> Option<Interval> {
        let (domain, bounds) = bytes.split_first()?;
        let (low, rest) = bounds.split_first_chunk()?;
        Some(Interval {
            domain: domain_of(*domain)?,
            low: u128::from_be_bytes(*low),
            high: u128::from_be_bytes(*rest.first_chunk()?),
        })
    }

    /// The [buckets](Point::bucket) of all values that may match this range, also after a
    /// conversion.
    pub fn buckets(self) -> impl Iterator<Item = u8> {
        let (own, of_texts) = match bucket_bits(self.domain) {
            Some(bits) => (
                self.low >> bits..=self.high >> bits,
                self.domain == Domain::Number,
            ),
            None => (0..=u128::MAX, false),
        };
        let own = own.take(1 << u8::BITS).map(|bucket| bucket as u8);
        own.chain(of_texts.then_some(0))
    }
}

impl Point {
    /// The key under which a lookup of this point is stored. Neighbouring values share a bucket, so
    /// that a changed range affects few keys.
    #[inline]
    pub fn bucket(self) -> u8 {
        bucket_bits(self.domain).map_or(0, |bits| (self.ordinal >> bits) as u8)
    }
}

/// The number of low ordinal bits that one bucket spans: a /24, a /48, or numbers that share about
/// six digits. `None` for times and texts, which have a single bucket.
fn bucket_bits(domain: Domain) -> Option<u32> {
    match domain {
        Domain::Ipv4 => Some(8),
        Domain::Ipv6 => Some(80),
        Domain::Number => Some(32),
        Domain::Time | Domain::Text => None,
    }
}

#[inline]
pub fn domain_of(number: u8) -> Option<Domain> {
    use Domain::{Ipv4, Ipv6, Number, Text, Time};
    let all = [Ipv4, Ipv6, Number, Time, Text];
    all.into_iter().find(|it| *it as u8 == number)
}
