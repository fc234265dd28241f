//! Checks validation and comparison on generated schemas and values. The judge is the library, applied
//! to the original text, so it shares neither the graph nor the comparison with the code under test.

use std::ops::Range;

use quipu_runtime::seeds;
use serde_json::{Map, Value, json};

use super::parse;
use crate::{Direction, Finding, Policy, compare};

const NAMES: [&str; 3] = ["a", "ab", "c"];
const TYPES: [&str; 7] = ["null", "boolean", "integer", "number", "string", "array", "object"];
/// The number of related schemas that are compared with each other.
const FAMILY: usize = 8;

/// SplitMix64, so that a seed gives the same schemas in every run.
struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from(mixed >> 40).unwrap() % end
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    fn scalar(&mut self) -> Value {
        let scalars = json!([null, true, 0, 1, 2, 3, 4, 1.5, "", "a", "ab", "cab"]);
        self.pick(scalars.as_array().unwrap())
    }

    fn schema(&mut self, depth: usize) -> Value {
        match self.below(12) {
            0 => (self.below(2) == 0).into(),
            1..=3 if depth > 0 => {
                let properties = self.properties(&NAMES, depth);
                let (is_open, required) = (self.below(2) == 0, [self.pick(&NAMES)]);
                json!({"type": "object", "properties": properties, "required": required, "additionalProperties": is_open})
            }
            _ => (0..=self.below(2)).map(|_| self.keyword(depth)).collect(),
        }
    }

    /// The schema of a property or an item, which may refer to the root.
    fn member(&mut self, depth: usize) -> Value {
        if self.below(10) == 0 { json!({"$ref": "#"}) } else { self.schema(depth - 1) }
    }

    fn properties(&mut self, names: &[&str], depth: usize) -> Value {
        (0..=self.below(2)).map(|_| (self.pick(names), self.member(depth))).collect()
    }

    fn keyword(&mut self, depth: usize) -> (&'static str, Value) {
        let numbers = ["minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"];
        let counts =
            ["minLength", "maxLength", "minItems", "maxItems", "minProperties", "maxProperties"];
        match self.below(if depth == 0 { 9 } else { 21 }) {
            0 | 1 => ("type", self.pick(&TYPES).into()),
            2 => ("type", json!([self.pick(&TYPES[..3]), self.pick(&TYPES[3..])])),
            3 => ("enum", json!([self.scalar(), "other"])),
            4 => ("const", self.scalar()),
            5 => (self.pick(&numbers), (1 + self.below(4)).into()),
            6 => (self.pick(&counts), self.below(3).into()),
            7 => ("required", json!([self.pick(&NAMES)])),
            8 => self.pick(&[
                ("pattern", json!("^a")),
                ("pattern", json!("b")),
                ("uniqueItems", json!(true)),
            ]),
            9 | 10 => ("properties", self.properties(&NAMES, depth)),
            11 => ("patternProperties", self.properties(&["^a", "b"], depth)),
            12 | 13 => (
                self.pick(&["additionalProperties", "items", "additionalItems"]),
                self.member(depth),
            ),
            14 => ("items", json!([self.member(depth)])),
            15..=18 => {
                let keyword = self.pick(&["allOf", "anyOf", "oneOf"]);
                (keyword, (0..=self.below(3)).map(|_| self.schema(depth - 1)).collect())
            }
            19 => (self.pick(&["not", "if", "then", "else", "contains"]), self.schema(depth - 1)),
            _ => ("dependencies", json!({"a": [self.pick(&NAMES)]})),
        }
    }

    /// Adds, replaces or removes one keyword, at any level.
    fn mutate(&mut self, schema: &mut Value) {
        let Some(keywords) =
            schema.as_object_mut().filter(|it| !it.is_empty() && !it.contains_key("$ref"))
        else {
            *schema = self.schema(1);
            return;
        };
        let name = self.pick(&keywords.keys().cloned().collect::<Vec<_>>());
        let is_map = name == "properties" || name == "patternProperties";
        #[expect(clippy::wildcard_enum_match_arm, reason = "any other argument is one value")]
        let mut below: Vec<&mut Value> = match &mut keywords[&name] {
            Value::Object(members) if is_map => members.values_mut().collect(),
            Value::Array(items) if name.ends_with("Of") || name == "items" => {
                items.iter_mut().collect()
            }
            single => {
                let is_schema = single.is_object() && name != "dependencies";
                is_schema.then_some(single).into_iter().collect()
            }
        };
        if !below.is_empty() && self.below(3) > 0 {
            let at = self.below(below.len());
            self.mutate(below[at]);
        } else if self.below(2) == 0 {
            keywords.remove(&name);
        } else {
            let (keyword, argument) = self.keyword(1);
            keywords.insert(keyword.to_owned(), argument);
        }
    }

    /// A value that follows the structure of the schema, and so is often valid.
    fn value(&mut self, schema: &Value, depth: usize) -> Value {
        let parts = ["allOf", "anyOf", "oneOf"].map(|keyword| schema[keyword].as_array());
        let parts: Vec<&Value> = parts.into_iter().flatten().flatten().collect();
        if !parts.is_empty() && self.below(4) > 0 {
            let part = self.pick(&parts);
            return self.value(part, depth);
        }
        let listed = schema.get("const").or_else(|| schema["enum"].get(0));
        let shape = match schema["type"].as_str() {
            _ if depth == 0 => 0,
            Some("object") => 2,
            Some("array") => 3,
            Some(_) => 0,
            None => self.below(4),
        };
        match shape {
            2 => {
                let mut members = Map::new();
                for name in ["a", "ab", "c", "b", "z"] {
                    let member = &schema["properties"][name];
                    if self.below(6) < if member.is_null() { 1 } else { 4 } {
                        members.insert(name.to_owned(), self.value(member, depth - 1));
                    }
                }
                members.into()
            }
            3 => (0..self.below(4)).map(|_| self.value(&schema["items"], depth - 1)).collect(),
            _ => listed.cloned().unwrap_or_else(|| self.scalar()),
        }
    }
}

/// Schemas that differ in a few keywords, or records whose properties have defaults.
fn family(random: &mut Random, has_defaults: bool) -> Vec<Value> {
    let record = |random: &mut Random| {
        let mut properties = Map::new();
        for name in &NAMES[..=random.below(3)] {
            let default = random.pick(&[json!(1), json!(1), json!("wrong")]);
            properties.insert((*name).to_owned(), json!({"type": "integer", "default": default}));
        }
        let (required, is_open) = ([random.pick(&NAMES)], random.below(3) == 0);
        json!({"type": "object", "properties": properties, "required": required, "additionalProperties": is_open})
    };
    if has_defaults {
        return (0..FAMILY).map(|_| record(random)).collect();
    }
    let mut family = vec![random.schema(3)];
    while family.len() < FAMILY {
        let mut schema = random.pick(&family);
        random.mutate(&mut schema);
        family.push(schema);
    }
    family
}

fn with_defaults(schema: &Value, value: &Value) -> Value {
    let mut value = value.clone();
    for name in schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        if let Some(default) = schema["properties"][name].get("default")
            && let Some(members) = value.as_object_mut()
        {
            members.entry(name).or_insert_with(|| default.clone());
        }
    }
    value
}

/// Whether a finding can stem from alternatives of a `oneOf` that overlap, which is the only reason
/// for the lenient policy to reject what the strict one allows. Inside another union, the overlap is
/// reported as a missing alternative of that union.
fn is_about_one_of(finding: &Finding, reader: &Value) -> bool {
    let kinds = ["COMBINED_TYPE_OVERLAPS", "SUM_TYPE_NARROWED"];
    kinds.contains(&finding.kind) && reader.to_string().contains("oneOf")
}

/// Returns the number of compatible pairs of different schemas for which a value was checked.
fn check_family(seed: u64) -> usize {
    let mut random = Random(seed);
    let family = family(&mut random, seed.is_multiple_of(8));
    let values: Vec<Value> =
        (0..25 * FAMILY).map(|at| random.value(&family[at % FAMILY], 3)).collect();
    let judges: Vec<_> = family.iter().map(|it| jsonschema::draft7::new(it).unwrap()).collect();
    let schemas: Vec<_> = family.iter().map(|it| parse(it).unwrap()).collect();
    let mut checked = 0;
    for old in 0..FAMILY {
        let mut written = Vec::new();
        for value in &values {
            let is_valid = schemas[old].validate(value.to_string().as_bytes()).is_ok();
            assert_eq!(
                is_valid,
                judges[old].is_valid(value),
                "seed {seed}: {} {value}",
                family[old]
            );
            written.extend(is_valid.then_some(value));
        }
        for new in 0..FAMILY {
            let findings =
                |policy| compare(&schemas[new], &schemas[old], Direction::Backward, policy);
            let pair = || format!("seed {seed}: from {} to {}", family[old], family[new]);
            let strict = findings(Policy::Strict);
            assert!(
                strict.iter().all(|it| old != new && it.kind != "SCHEMA_TOO_COMPLEX"),
                "{}",
                pair()
            );
            if strict.is_empty() {
                for value in &written {
                    let read = with_defaults(&family[new], value);
                    assert!(judges[new].is_valid(&read), "{}: {value}", pair());
                }
                for finding in findings(Policy::Lenient) {
                    assert!(is_about_one_of(&finding, &family[new]), "{}: {finding:?}", pair());
                }
                checked += usize::from(family[old] != family[new] && !written.is_empty());
            }
        }
    }
    checked
}

/// Checks one family for each seed. They must contain more than `pairs` compatible pairs.
fn check_families(offsets: Range<u64>, pairs: u64) {
    let mut checked = 0;
    let mut seeds = seeds(offsets);
    while let Some(seed) = seeds.next_until(checked > seeds.scaled(pairs)) {
        checked += check_family(seed) as u64;
    }
    assert!(checked > seeds.scaled(pairs), "only {checked} compatible pairs were checked");
}

#[test]
fn values_of_the_old_schema_are_valid_for_the_new_one_whenever_strict_finds_nothing() {
    check_families(0..40, 200);
}

#[test]
#[ignore = "long: 500 families of schemas"]
fn the_same_holds_for_a_wide_range_of_seeds() {
    check_families(40..540, 2_500);
}
