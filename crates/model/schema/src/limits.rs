//! The bounds on schemas and values. Each is checked before a library parses the input.

/// Maximum size of the text of one schema, in bytes.
pub const TEXT_BYTES_MAX: usize = 1 << 20;

/// Maximum size of a schema together with all its references, in bytes. They are compiled at once.
pub const TOTAL_BYTES_MAX: usize = 4 * TEXT_BYTES_MAX;

/// Maximum number of schemas that one schema references, directly or indirectly.
pub const REFERENCES_MAX: usize = 100;

/// Maximum nesting depth of objects and arrays in an Avro or JSON schema. It bounds the stack,
/// because the libraries recurse once per level.
pub const DEPTH_MAX: usize = 64;

/// Maximum nesting depth of messages in a Protobuf schema. The Protobuf compiler has the same
/// limit.
pub const PROTOBUF_DEPTH_MAX: usize = 31;

/// Maximum number of JSON values in the text of one schema. Real schemas take more than 7 bytes per
/// value, so they reach [`TEXT_BYTES_MAX`] first.
pub const TEXT_NODES_MAX: usize = 150_000;

/// Maximum number of JSON subschemas, named Avro types or Protobuf declarations in one schema.
pub const NODES_MAX: usize = 10_000;

/// Maximum number of distinct regular expressions in a JSON schema and its references.
pub const PATTERNS_MAX: usize = 100;

/// Maximum memory of one compiled regular expression, in bytes. Its cache has the same limit.
pub const PATTERN_BYTES_MAX: usize = 256 << 10;

/// The steps that the validation of a JSON value may take, plus [`STEPS_PER_BYTE`] for each of its
/// bytes. A step is about the work of applying one subschema to one part of the value.
pub const STEPS_PER_VALUE: usize = 3 * NODES_MAX;

/// The steps that each byte of a JSON value adds to the budget [`STEPS_PER_VALUE`]. A schema
/// without alternatives needs about one step per byte, or fewer.
pub const STEPS_PER_BYTE: usize = 100;

/// Maximum number of steps in the validation of a JSON value, or in a conversion to or from JSON,
/// however large the value is.
pub const STEPS_MAX: usize = 20_000_000;

/// Maximum number of nested JSON values in a value that is validated. Each takes about 100 bytes of
/// memory once it is parsed.
pub const VALUE_NODES_MAX: usize = 250_000;

/// Maximum nesting depth of a value that is validated or converted, which bounds the stack.
pub const VALUE_DEPTH_MAX: usize = 100;

/// Maximum number of findings of one comparison. It bounds the size of the response that lists
/// them.
pub const FINDINGS_MAX: usize = 1_000;

/// Maximum number of bytes of a value that an error quotes.
pub const QUOTE_BYTES_MAX: usize = 64;

/// The stack size, in bytes, that a thread needs to parse or compare schemas.
pub const STACK_BYTES: usize = 16 << 20;

/// Maximum length of a full name in Avro and Protobuf. It bounds memory, because each declaration
/// repeats the name of its scope.
pub const NAME_BYTES_MAX: usize = 512;

/// Maximum number of array items that take no bytes, such as nulls, in one Avro value. The size of
/// the value does not bound them, and a consumer allocates memory for each.
pub const EMPTY_ITEMS_MAX: u64 = 65_536;

/// Maximum size of a value that is printed as JSON, and also of the resulting JSON. Field names and
/// defaults can make the JSON far larger than the value.
pub const JSON_BYTES_MAX: usize = 1 << 20;

/// Maximum size of an Avro value that is encoded from JSON. Defaults can make it far larger than
/// the JSON.
pub const ENCODED_BYTES_MAX: usize = 8 << 20;

/// Maximum number of digits of a decimal in JSON. Converting them takes quadratic time.
pub const DIGITS_MAX: usize = 1_000;
