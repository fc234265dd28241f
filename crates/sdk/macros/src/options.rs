//! Parses and validates `#[event(…)]`.

use quote::ToTokens;
use syn::ext::IdentExt;
use syn::meta::ParseNestedMeta;
use syn::parse::Parse;
use syn::{DeriveInput, Error, Ident, LitInt, LitStr, Path, Result, Token};

/// Maximum length of a topic name, as in `quipu-types`. Depending on that crate would compile it a
/// second time, for the host.
const TOPIC_BYTES_MAX: usize = 249;
/// Maximum length of an attribute of the envelope, and of an owner.
const NAME_BYTES_MAX: usize = 512;

/// The origin of a type's JSON Schema.
pub(crate) enum Schema {
    /// The type's `JsonSchema` implementation.
    Derived,
    /// A file, whose path is relative to the source file.
    File(LitStr),
}

/// The arguments of the attribute, with their defaults filled in.
pub(crate) struct Options {
    pub(crate) topic: String,
    pub(crate) name: String,
    pub(crate) key: Option<Ident>,
    pub(crate) version: u32,
    pub(crate) from: Option<Path>,
    pub(crate) is_command: bool,
    pub(crate) is_in_store: bool,
    pub(crate) schema: Option<Schema>,
    pub(crate) owner: Option<LitStr>,
}

impl Options {
    pub(crate) fn of(input: &DeriveInput) -> Result<Self> {
        let ident = &input.ident;
        let mut options = Self {
            topic: String::new(),
            name: ident.unraw().to_string(),
            key: None,
            version: 1,
            from: None,
            is_command: false,
            is_in_store: false,
            schema: None,
            owner: None,
        };

        let mut given_arguments = Vec::new();
        for attribute in input.attrs.iter().filter(|it| it.path().is_ident("event")) {
            attribute.parse_nested_meta(|meta| {
                let argument = meta.path.to_token_stream().to_string();
                if given_arguments.contains(&argument) {
                    return Err(meta.error(format!("`{argument}` is given twice: remove one")));
                }
                options.set(&argument, &meta)?;
                given_arguments.push(argument);
                Ok(())
            })?;
        }

        if options.topic.is_empty() {
            let why = format!("`{ident}` has no topic: add #[event(topic = \"…\")]");
            return Err(Error::new_spanned(ident, why));
        }
        if let (Some(from), 1) = (&options.from, options.version) {
            let why = "`from` needs `version = 2` or higher, because it names the previous version";
            return Err(Error::new_spanned(from, why));
        }
        if let Some(owner) = &options.owner
            && !matches!(options.schema, Some(Schema::Derived))
        {
            let why = "`owner` is stored in the generated schema: add `schema`, or write the owner \
                       as \"x-owner\" in the schema's file";
            return Err(Error::new_spanned(owner, why));
        }
        Ok(options)
    }

    fn set(&mut self, argument: &str, meta: &ParseNestedMeta<'_>) -> Result<()> {
        match argument {
            "topic" => {
                self.topic =
                    topic_name(&parse_value(meta, "write `topic = \"court.case.filed\"`")?)?
            }
            "name" => {
                let name = parse_value(meta, "write `name = \"case.filed\"`")?;
                self.name = bounded_text(&name, "the event name", NAME_BYTES_MAX)?;
            }
            "key" => self.key = Some(parse_value(meta, "write `key = case_id`, without quotes")?),
            "version" => {
                let usage = "write `version = 2`, with a number from 1 to 4294967295";
                let number: LitInt = parse_value(meta, usage)?;
                let version = number.base10_parse::<u32>().ok().filter(|version| *version > 0);
                self.version = version.ok_or_else(|| Error::new_spanned(&number, usage))?;
            }
            "from" => {
                self.from = Some(parse_value(meta, "write `from = CaseFiledV1`, without quotes")?)
            }
            "command" if meta.input.peek(Token![=]) => {
                return Err(meta.error("write `command`, without a value"));
            }
            "command" => self.is_command = true,
            "store" if meta.input.peek(Token![=]) => {
                return Err(meta.error("write `topic = \"patients\", store`"));
            }
            "store" => self.is_in_store = true,
            "schema" if meta.input.peek(Token![=]) => {
                let usage = "write `schema`, or `schema = \"case_filed.json\"`";
                self.schema = Some(Schema::File(parse_value(meta, usage)?));
            }
            "schema" => self.schema = Some(Schema::Derived),
            "owner" => {
                let owner = parse_value(meta, "write `owner = \"court-team\"`")?;
                bounded_text(&owner, "the owner", NAME_BYTES_MAX)?;
                self.owner = Some(owner);
            }
            _ => {
                return Err(meta.error(format!(
                    "unknown argument `{argument}`: use topic, name, key, version, from, command, \
                     store, schema or owner"
                )));
            }
        }
        Ok(())
    }
}

/// Parses `= value`. Any error is replaced with `usage`.
fn parse_value<T: Parse>(meta: &ParseNestedMeta<'_>, usage: &str) -> Result<T> {
    meta.value().and_then(|input| input.parse()).map_err(|error| Error::new(error.span(), usage))
}

fn bounded_text(literal: &LitStr, what: &str, bytes_max: usize) -> Result<String> {
    let text = literal.value();
    if (1..=bytes_max).contains(&text.len()) {
        return Ok(text);
    }
    let why = format!("{what} has {} bytes; it must have 1 to {bytes_max}", text.len());
    Err(Error::new_spanned(literal, why))
}

fn topic_name(literal: &LitStr) -> Result<String> {
    let name = bounded_text(literal, "the topic name", TOPIC_BYTES_MAX)?;
    let is_allowed = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if let Some(found) = name.chars().find(|c| !is_allowed(c)) {
        let why = format!("topic name {name:?} has {found:?}: use only A-Z a-z 0-9 . _ -");
        return Err(Error::new_spanned(literal, why));
    }

    // The remaining names that `TopicName` reserves are rejected at run time.
    if matches!(name.as_str(), "." | ".." | "__audit") || name.starts_with("__quipu") {
        let why = format!("topic name {name:?} is reserved: choose another");
        return Err(Error::new_spanned(literal, why));
    }
    Ok(name)
}
