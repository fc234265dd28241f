// The example needs `quipu-events`, so the doctests of that crate run it.
#![cfg_attr(not(doctest), doc = include_str!("../README.md"))]
//!
//! # Design
//!
//! - Invariant: it generates only the `impl Event` and compile-time checks. Nothing registers
//!   itself at link time.

#![warn(missing_docs)]

use proc_macro2::TokenStream;
use quote::{ToTokens, quote, quote_spanned};
use syn::ext::IdentExt;
use syn::spanned::Spanned;
use syn::{Data, DeriveInput, Error, Ident, LitStr, Result, Type};

mod options;

use options::{Options, Schema};

/// Implements `quipu_events::Event` from `#[event(topic = "…")]`. The optional arguments are
/// `name = "…"`, `key = field`, `version = 2`, `from = PreviousVersion`, `command`, `store`,
/// `schema` or `schema = "file.json"`, and `owner = "…"`.
#[proc_macro_derive(Event, attributes(event))]
pub fn derive_event(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    let expanded = syn::parse(input).and_then(|input| expand(&input));
    expanded.unwrap_or_else(Error::into_compile_error).into()
}

fn expand(input: &DeriveInput) -> Result<TokenStream> {
    let ident = &input.ident;
    if !input.generics.params.is_empty() {
        let why = "an event type cannot be generic or borrow, because its name identifies one \
                   shape of data: use concrete, owned fields";
        return Err(Error::new_spanned(&input.generics, why));
    }

    let Options { topic, name, key, version, from, is_command, is_in_store, schema, owner } =
        Options::of(input)?;
    let kind = if is_command { quote!(Command) } else { quote!(Event) };
    let key = match key {
        Some(field) => key_of(input, &field)?,
        None => quote!(::core::option::Option::None),
    };
    let decode = match &from {
        Some(old) => quote_spanned!(old.span()=> ::quipu_events::__derive::upcast::<#old, Self>),
        None => quote!(::quipu_events::__derive::decode::<Self>),
    };
    let checks = from.map(|old| check_previous(&old, &name, &quote!(#topic), version));
    let schema = schema.map(|schema| schema_method(ident, &schema, owner.as_ref()));

    Ok(quote! {
        #[automatically_derived]
        impl ::quipu_events::Event for #ident {
            const NAME: &'static str = #name;
            const TOPIC: &'static str = #topic;
            const VERSION: u32 = #version;
            const KIND: ::quipu_events::Kind = ::quipu_events::Kind::#kind;
            const IS_IN_STORE: bool = #is_in_store;

            fn key(&self) -> ::core::option::Option<::std::string::String> {
                #key
            }

            fn decode(
                version: u32,
                data: &[u8],
            ) -> ::core::result::Result<Self, ::quipu_events::DecodeError> {
                #decode(version, data)
            }

            #schema
        }
        #checks
    })
}

/// The method `Event::schema`.
fn schema_method(ident: &Ident, schema: &Schema, owner: Option<&LitStr>) -> TokenStream {
    let owner = match owner {
        Some(owner) => quote!(::core::option::Option::Some(#owner)),
        None => quote!(::core::option::Option::None),
    };
    let text = match schema {
        // A macro, so that `quipu-events` can report that its feature `schema` is off.
        Schema::Derived => quote!(::quipu_events::__schema_of!(#ident, #owner)),
        Schema::File(path) => quote!(::std::string::String::from(::core::include_str!(#path))),
    };
    quote! {
        fn schema() -> ::core::option::Option<::std::string::String> {
            ::core::option::Option::Some(#text)
        }
    }
}

/// The expression that converts the field `key` to the record's key.
fn key_of(input: &DeriveInput, key: &Ident) -> Result<TokenStream> {
    let fields: Vec<(&Ident, &Type)> = match &input.data {
        Data::Struct(data) => {
            data.fields.iter().filter_map(|it| Some((it.ident.as_ref()?, &it.ty))).collect()
        }
        Data::Enum(_) | Data::Union(_) => Vec::new(),
    };
    if fields.is_empty() {
        let why = "`key` needs a struct with named fields: remove it, or put the key and the rest \
                   of the data into such a struct";
        return Err(Error::new_spanned(key, why));
    }

    let Some((_, field_type)) = fields.iter().find(|(name, _)| name.unraw() == key.unraw()) else {
        let names: Vec<String> = fields.iter().map(|(name, _)| format!("`{name}`")).collect();
        let why =
            format!("`{}` has no field `{key}`: use one of {}", input.ident, names.join(", "));
        return Err(Error::new_spanned(key, why));
    };

    // With the span of `key`, a field without `Display` is reported at the attribute.
    let text = quote_spanned!(key.span()=> ::std::string::ToString::to_string);
    Ok(if is_option(field_type) {
        quote!(self.#key.as_ref().map(#text))
    } else {
        quote!(::core::option::Option::Some(#text(&self.#key)))
    })
}

fn is_option(field_type: &Type) -> bool {
    let Type::Path(path) = field_type else { return false };
    path.path.segments.last().is_some_and(|last| last.ident == "Option")
}

/// Compile-time checks that `old` is an earlier version of the same type.
fn check_previous(old: &syn::Path, name: &str, topic: &TokenStream, version: u32) -> TokenStream {
    let shown = old.to_token_stream().to_string().replace(' ', "");
    let other_name = format!(
        "`{shown}` must have the same event name as its next version: add `name = {name:?}` to its \
         #[event]"
    );
    let other_topic = format!(
        "`{shown}` must have the same topic as its next version, because a handler reads only one \
         topic: to move a type to another topic, use an alias"
    );
    let not_older = format!("`{shown}` must have a version below {version} to be named in `from`");

    quote_spanned! {old.span()=>
        const _: () = {
            let name = <#old as ::quipu_events::Event>::NAME;
            ::core::assert!(::quipu_events::__derive::is_same_name(name, #name), "{}", #other_name);
            let topic = <#old as ::quipu_events::Event>::TOPIC;
            ::core::assert!(::quipu_events::__derive::is_same_name(topic, #topic), "{}", #other_topic);
            ::core::assert!(<#old as ::quipu_events::Event>::VERSION < #version, "{}", #not_older);
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_of(source: &str) -> String {
        expand(&syn::parse_str(source).unwrap()).expect_err(source).to_string()
    }

    #[test]
    fn a_wrong_argument_is_reported_with_its_cause() {
        let long = format!("topic = {:?}", "x".repeat(250));
        let long_name = format!(r#"topic = "a", name = {:?}"#, "x".repeat(513));
        let cases = [
            ("", "`Fee` has no topic: add #[event(topic = \"…\")]"),
            ("key = id", "`Fee` has no topic"),
            ("topic", "write `topic = \"court.case.filed\"`"),
            ("topic = fees", "write `topic = \"court.case.filed\"`"),
            (r#"topic = """#, "has 0 bytes; it must have 1 to 249"),
            (&long, "has 250 bytes; it must have 1 to 249"),
            (r#"topic = "a b""#, "has ' ': use only A-Z a-z 0-9 . _ -"),
            (r#"topic = "..""#, "is reserved"),
            (r#"topic = "__quipu_fees""#, "is reserved"),
            (r#"topic = "a", topic = "b""#, "`topic` is given twice"),
            (r#"topic = "a", name = """#, "has 0 bytes; it must have 1 to 512"),
            (&long_name, "has 513 bytes; it must have 1 to 512"),
            (r#"topic = "a", key = "id""#, "write `key = case_id`, without quotes"),
            (r#"topic = "a", key = di"#, "`Fee` has no field `di`: use one of `id`, `amount`"),
            (r#"topic = "a", version = 0"#, "a number from 1"),
            (r#"topic = "a", version = -1"#, "a number from 1"),
            (r#"topic = "a", version = 4294967296"#, "a number from 1"),
            (r#"topic = "a", version = "2""#, "a number from 1"),
            (r#"topic = "a", from = Old"#, "`from` needs `version = 2` or higher"),
            (r#"topic = "a", command = true"#, "write `command`, without a value"),
            (r#"topic = "a", schema = true"#, "write `schema`, or `schema = \"case_filed.json\"`"),
            (r#"topic = "a", schema, owner = court"#, "write `owner = \"court-team\"`"),
            (r#"topic = "a", schema, owner = """#, "the owner has 0 bytes; it must have 1 to 512"),
            (r#"topic = "a", owner = "court""#, "add `schema`"),
            (r#"topic = "a", schema = "a.json", owner = "court""#, "in the schema's file"),
            (r#"topic = "a", kye = id"#, "unknown argument `kye`: use topic, name, key"),
        ];
        for (arguments, expected) in cases {
            let error =
                error_of(&format!("#[event({arguments})] struct Fee {{ id: u8, amount: u8 }}"));
            assert!(error.contains(expected), "{arguments}: {error}");
        }
    }

    #[test]
    fn a_type_that_cannot_be_an_event_is_reported_with_the_cause() {
        let cases = [
            ("struct Fee;", "`Fee` has no topic"),
            (r#"#[event(topic = "a")] struct Fee<T>(T);"#, "cannot be generic"),
            (r#"#[event(topic = "a")] struct Fee<'a>(&'a str);"#, "owned fields"),
            (r#"#[event(topic = "a", key = id)] struct Fee(u8);"#, "a struct with named fields"),
            (r#"#[event(topic = "a", key = id)] enum Fee { A }"#, "a struct with named fields"),
        ];
        for (source, expected) in cases {
            let error = error_of(source);
            assert!(error.contains(expected), "{source}: {error}");
        }
    }
}
