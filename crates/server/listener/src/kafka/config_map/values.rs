//! The values that Kafka accepts for a topic setting, and the form in which it reports them.

use std::collections::HashSet;

/// The type of a value, with Kafka's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::kafka) enum Kind {
    Boolean = 1,
    String = 2,
    Int = 3,
    Long = 5,
    Double = 6,
    List = 7,
}

/// The valid values of a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::kafka) enum Values {
    Boolean,
    Text,
    OneOf(&'static [&'static str]),
    /// A 32-bit number with this minimum.
    Int(i64),
    /// A 64-bit number with this minimum.
    Long(i64),
    /// A compression level with this minimum and maximum.
    Level(i64, i64),
    /// 1 to 9, or -1 for the default of zlib.
    GzipLevel,
    Ratio,
    /// A list whose items are checked when it is converted.
    List,
    /// `*`, or a list of `PARTITION:NODE`.
    Replicas,
}

impl Values {
    pub(super) const fn kind(self) -> Kind {
        match self {
            Self::Boolean => Kind::Boolean,
            Self::Text | Self::OneOf(_) => Kind::String,
            Self::Int(_) | Self::Level(..) | Self::GzipLevel => Kind::Int,
            Self::Long(_) => Kind::Long,
            Self::Ratio => Kind::Double,
            Self::List | Self::Replicas => Kind::List,
        }
    }

    /// The value as Kafka reports it, or the rule that it violates.
    pub(super) fn parse(self, value: &str) -> Result<String, String> {
        let value = value.trim();
        match self {
            Self::Boolean => Self::OneOf(&["true", "false"]).parse(&value.to_ascii_lowercase()),
            Self::OneOf(words) if !words.contains(&value) => {
                Err(format!("write one of {}", words.join(", ")))
            }
            Self::Text | Self::OneOf(_) => Ok(value.to_owned()),
            Self::Int(min) => parse_number(value, min, i32::MAX.into()),
            Self::Long(min) => parse_number(value, min, i64::MAX),
            Self::Level(min, max) => parse_number(value, min, max),
            Self::GzipLevel => parse_number(value, -1, -1).or_else(|_| parse_number(value, 1, 9)),
            Self::Ratio => match value.parse::<f64>() {
                Ok(ratio) if (0.0..=1.0).contains(&ratio) => Ok(format!("{ratio:?}")),
                _ => Err("write a number from 0 to 1".to_owned()),
            },
            Self::Replicas if value != "*" && !items(value).all(is_replica) => {
                Err("write * or a list of PARTITION:NODE, such as 0:1,1:2".to_owned())
            }
            Self::List | Self::Replicas => {
                let mut seen = HashSet::new();
                let mut unique_items: Vec<&str> = items(value).collect();
                unique_items.retain(|item| seen.insert(*item));
                Ok(unique_items.join(","))
            }
        }
    }
}

/// The items of a comma-separated list.
pub(super) fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim)
}

fn is_replica(item: &str) -> bool {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit());
    match item.split_once(':') {
        Some((partition, node)) => is_number(partition) && is_number(node),
        None => item.is_empty(),
    }
}

fn parse_number(value: &str, min: i64, max: i64) -> Result<String, String> {
    match value.parse::<i128>() {
        Ok(number) if number < i128::from(min) => Err(format!("write {min} or more")),
        Ok(number) if number > i128::from(max) => Err(format!("write at most {max}")),
        Ok(number) => Ok(number.to_string()),
        Err(_) => Err("write a whole number".to_owned()),
    }
}
