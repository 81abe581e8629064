//! The rules for the fields of a request in which etcd differs from the library that reads JSON.
//!
//! etcd refuses a field that is given twice, and accepts integers such as `"1e1"` and `"10.0"`.

use std::borrow::Cow;
use std::fmt;

use prost_reflect::{Kind, MessageDescriptor};
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

/// The text of a message, in which all quoted integers consist of digits.
///
/// # Errors
///
/// When the text does not begin with valid JSON, or has a field twice.
pub(super) fn checked(kind: MessageDescriptor, text: &[u8]) -> serde_json::Result<Cow<'_, [u8]>> {
    let mut integers = Vec::new();
    let field = Field { kind: &Kind::Message(kind), integers: &mut integers };
    field.deserialize(&mut serde_json::Deserializer::from_slice(text))?;
    if integers.is_empty() {
        return Ok(Cow::Borrowed(text));
    }
    let (mut plain, mut copied) = (Vec::new(), 0);
    for (written, integer) in integers {
        let start = written.as_ptr().addr() - text.as_ptr().addr();
        plain.extend_from_slice(&text[copied..start]);
        plain.extend_from_slice(integer.to_string().as_bytes());
        copied = start + written.len();
    }
    plain.extend_from_slice(&text[copied..]);
    Ok(Cow::Owned(plain))
}

/// Visits the value of a field. Accepts values of the wrong type, because the library reports them.
struct Field<'a, 'de> {
    kind: &'a Kind,
    /// The slices of the text that must be replaced, with their values.
    integers: &'a mut Vec<(&'de str, i128)>,
}

impl<'de> DeserializeSeed<'de> for Field<'_, 'de> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        match self.kind {
            Kind::Message(_) | Kind::Int64 | Kind::Uint64 => json.deserialize_any(self),
            _ => json.deserialize_ignored_any(IgnoredAny).map(drop),
        }
    }
}

impl<'de> Visitor<'de> for Field<'_, 'de> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.kind.as_message().is_some() { "an object" } else { "an integer" })
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let Kind::Message(message) = self.kind else { return IgnoredAny.visit_map(map).map(drop) };
        let mut seen = Vec::new();
        while let Some(name) = map.next_key::<String>()? {
            let field = message.get_field_by_json_name(&name);
            let Some(field) = field.or_else(|| message.get_field_by_name(&name)) else {
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            if seen.contains(&field.number()) {
                return Err(Error::custom(format_args!("duplicate field {name:?}")));
            }
            seen.push(field.number());
            map.next_value_seed(Field { kind: &field.kind(), integers: self.integers })?;
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        let Self { kind, integers } = self;
        while list.next_element_seed(Field { kind, integers })?.is_some() {}
        Ok(())
    }

    fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<(), E> {
        if text.contains(['.', 'e', 'E']) {
            self.integers.extend(integer(text).map(|integer| (text, integer)));
        }
        Ok(())
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<(), E> {
        Ok(())
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }
}

/// The value of a JSON number, if it is an integer. Floating point would round the ids of leases.
fn integer(text: &str) -> Option<i128> {
    text.parse::<serde_json::Number>().ok()?;
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let fraction = fraction.trim_end_matches('0');
    let digits: i128 = [whole, fraction].concat().parse().ok()?;
    let exponent = exponent.parse::<i32>().ok()?.checked_sub(fraction.len().try_into().ok()?)?;
    let power = 10_i128.checked_pow(exponent.unsigned_abs())?;
    if exponent < 0 {
        (digits % power == 0).then_some(digits / power)
    } else {
        digits.checked_mul(power)
    }
}
