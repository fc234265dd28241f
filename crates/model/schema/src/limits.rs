//! The bounds on schemas and values. Each is checked before a library parses the input.

/// The size of the text of one schema.
pub const TEXT_BYTES_MAX: usize = 1 << 20;

/// The size of a schema together with everything that it references, all of which is compiled at once.
pub const TOTAL_BYTES_MAX: usize = 4 * TEXT_BYTES_MAX;

/// The number of schemas that one schema references, directly or indirectly.
pub const REFERENCES_MAX: usize = 100;

/// The nesting of objects and arrays in an Avro or JSON schema. The libraries recurse once per level.
pub const DEPTH_MAX: usize = 64;

/// The nesting of messages in a Protobuf schema, which is the bound of its compiler.
pub const PROTOBUF_DEPTH_MAX: usize = 31;

/// The number of JSON values in one text. Real schemas take more than 7 bytes for each, so they reach
/// [`TEXT_BYTES_MAX`] first.
pub const TEXT_NODES_MAX: usize = 150_000;

/// The number of JSON subschemas, named Avro types or Protobuf declarations in one schema.
pub const NODES_MAX: usize = 10_000;

/// The number of distinct regular expressions in a JSON schema and its references.
pub const PATTERNS_MAX: usize = 100;

/// The size of one compiled regular expression, and of its cache.
pub const PATTERN_BYTES_MAX: usize = 256 << 10;

/// The steps that the validation of a JSON value may take, plus [`STEPS_PER_BYTE`] for each of its
/// bytes. A step is about the work of applying one subschema to one part of the value.
pub const STEPS_PER_VALUE: usize = 3 * NODES_MAX;

/// See [`STEPS_PER_VALUE`]. A schema without alternatives needs about one step per byte, or fewer.
pub const STEPS_PER_BYTE: usize = 100;

/// The steps that the validation of a JSON value, or a conversion to or from JSON, may take, however
/// large it is.
pub const STEPS_MAX: usize = 20_000_000;

/// The number of JSON values in one value. Each takes about 100 bytes of memory once it is parsed.
pub const VALUE_NODES_MAX: usize = 250_000;

/// The nesting of a value.
pub const VALUE_DEPTH_MAX: usize = 100;

/// The number of findings of one comparison, which bounds the size of the response that lists them.
pub const FINDINGS_MAX: usize = 1_000;

/// The length of the part of a value that an error quotes.
pub const QUOTE_BYTES_MAX: usize = 64;

/// The stack of a thread that parses or compares schemas.
pub const STACK_BYTES: usize = 16 << 20;

/// The length of a full name in Avro and Protobuf. Each declaration repeats the name of its scope.
pub const NAME_BYTES_MAX: usize = 512;

/// The number of array items that take no bytes, such as nulls, in one Avro value. The size of the
/// value does not bound them, and a consumer allocates memory for each.
pub const EMPTY_ITEMS_MAX: u64 = 65_536;

/// The size of a value that is printed as JSON, and of that JSON. Field names and defaults can make the
/// JSON far larger than the value.
pub const JSON_BYTES_MAX: usize = 1 << 20;

/// The size at which encoding an Avro value stops. Defaults can make it far larger than its JSON.
pub const ENCODED_BYTES_MAX: usize = 8 << 20;

/// The digits of a decimal in JSON. Converting them takes quadratic time.
pub const DIGITS_MAX: usize = 1_000;
