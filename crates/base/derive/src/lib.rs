//! `#[derive(OperationError)]`. Use it through `quipu-types`, whose trait of the same name
//! documents the attributes.

use proc_macro2::{Span, TokenStream};
use quote::{ToTokens, format_ident, quote};
use syn::ext::IdentExt;
use syn::parse::ParseStream;
use syn::{
    Attribute, Data, DeriveInput, Error, Expr, Fields, Ident, Pat, Result, Token, parse_quote,
};

/// Implements `OperationError` from the `#[op(…)]` attributes of an enum's variants, or of a struct.
#[proc_macro_derive(OperationError, attributes(op))]
pub fn derive_operation_error(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    syn::parse(input).and_then(expand).unwrap_or_else(Error::into_compile_error).into()
}

/// One match arm for each of the generated methods, `classify` and `fields`.
struct Arm {
    pattern: TokenStream,
    classify: TokenStream,
    fields: TokenStream,
}

/// Where the effect of an error is stated.
#[derive(Clone, Copy)]
enum Effects {
    /// Each `#[op(…)]` states its effect.
    PerCase,
    /// The enum is marked `#[op(no_effect)]`.
    AllNone,
}

fn expand(mut input: DeriveInput) -> Result<TokenStream> {
    let arms = match &input.data {
        Data::Enum(data) => {
            let effects = if has_flag(&input.attrs, "op", "no_effect") {
                Effects::AllNone
            } else {
                Effects::PerCase
            };

            let mut arms = Vec::new();
            for variant in &data.variants {
                let name = &variant.ident;
                let path = quote!(Self::#name);
                arms.push(variant_arm(&path, &variant.attrs, &variant.fields, effects)?);
            }
            arms
        }
        Data::Struct(data) => {
            vec![variant_arm(&quote!(Self), &input.attrs, &data.fields, Effects::PerCase)?]
        }
        Data::Union(_) => return Err(Error::new_spanned(&input, "use an enum or a struct")),
    };

    let (classify, fields) = match_expressions(&quote!(self), &arms);
    for parameter in input.generics.type_params_mut() {
        parameter.bounds.push(parse_quote!(::quipu_types::OperationError));
    }

    let name = &input.ident;
    let (generics, arguments, bounds) = input.generics.split_for_impl();
    Ok(quote! {
        #[automatically_derived]
        #[allow(unused_variables, reason = "every arm binds all fields of its variant")]
        impl #generics ::quipu_types::OperationError for #name #arguments #bounds {
            fn classify(
                &self,
            ) -> (::quipu_types::ErrorCode, ::quipu_types::Effect, ::quipu_types::Retry) {
                #classify
            }

            fn fields(&self) -> Vec<(&'static str, String)> {
                #fields
            }
        }
    })
}

/// The `match` expressions that are the bodies of the generated methods `classify` and `fields`.
fn match_expressions(value: &TokenStream, arms: &[Arm]) -> (TokenStream, TokenStream) {
    let classify = arms.iter().map(|Arm { pattern, classify, .. }| quote!(#pattern => #classify));
    let fields = arms.iter().map(|Arm { pattern, fields, .. }| quote!(#pattern => #fields));
    (quote!(match #value { #(#classify,)* }), quote!(match #value { #(#fields,)* }))
}

fn variant_arm(
    path: &TokenStream,
    attributes: &[Attribute],
    fields: &Fields,
    effects: Effects,
) -> Result<Arm> {
    let names: Vec<Ident> = fields
        .iter()
        .enumerate()
        .map(|(index, field)| field.ident.clone().unwrap_or_else(|| format_ident!("_{index}")))
        .collect();
    let pattern = match fields {
        Fields::Unnamed(_) => quote!(#path(#(#names),*)),
        Fields::Named(_) | Fields::Unit => quote!(#path { #(#names),* }),
    };

    // The pattern of each case is matched against the variant's last field.
    let last_field = names.last().map_or_else(|| quote!(()), |name| quote!(#name));
    let mut cases = Vec::new();
    for op in attributes.iter().filter(|attribute| attribute.path().is_ident("op")) {
        cases.push(op.parse_args_with(|input: ParseStream<'_>| parse_case(input, effects))?);
    }
    if cases.is_empty() {
        if !has_flag(attributes, "error", "transparent") {
            return Err(Error::new_spanned(path, "classify this error with `#[op(Code, …)]`"));
        }
        cases.push(delegation(quote!(_), &last_field));
    }

    let (classify, fields) = match_expressions(&last_field, &cases);
    Ok(Arm { pattern, classify, fields })
}

/// An arm that takes its classification and its fields from another error.
fn delegation(pattern: TokenStream, error: &TokenStream) -> Arm {
    Arm { pattern, classify: quote!((#error).classify()), fields: quote!((#error).fields()) }
}

/// Parses the arguments of one `#[op(…)]`.
fn parse_case(input: ParseStream<'_>, effects: Effects) -> Result<Arm> {
    let span = input.span();
    let ahead = input.fork();
    let mut pattern = quote!(_);
    if Pat::parse_multi(&ahead).is_ok() && ahead.peek(Token![=>]) {
        pattern = Pat::parse_multi(input)?.into_token_stream();
        input.parse::<Token![=>]>()?;
    }
    if input.parse::<Option<Token![as]>>()?.is_some() {
        return Ok(delegation(pattern, &input.parse::<Expr>()?.into_token_stream()));
    }

    let code = variant_of(&quote!(::quipu_types::ErrorCode), &input.parse::<Expr>()?);
    let mut effect = None;
    let mut retry = quote!(::quipu_types::Retry::Never);
    let mut fields = Vec::new();

    while input.parse::<Option<Token![,]>>()?.is_some() && !input.is_empty() {
        let name = Ident::parse_any(input)?;
        let is_optional = input.parse::<Option<Token![?]>>()?.is_some();
        let has_value = input.parse::<Option<Token![=]>>()?.is_some();
        let value: Expr = if has_value { input.parse()? } else { parse_quote!(#name) };
        match name.to_string().as_str() {
            "effect" => effect = Some(variant_of(&quote!(::quipu_types::Effect), &value)),
            "retry" => retry = quote!(::quipu_types::Retry::from(#value)),
            _ => fields.push(field_expression(&name, &value, is_optional)),
        }
    }

    let effect = stated_effect(effect, effects, span)?;
    let fields = if fields.is_empty() {
        quote!(Vec::new())
    } else {
        quote!([#(#fields),*].into_iter().flatten().collect())
    };
    Ok(Arm { pattern, classify: quote!((#code, #effect, #retry)), fields })
}

/// The expression for a field, of the type `Option<(&str, String)>`.
fn field_expression(name: &Ident, value: &Expr, is_optional: bool) -> TokenStream {
    let text = name.to_string();
    // A name in upper case is a constant that holds the name of the field.
    let name = if text.starts_with(char::is_uppercase) { quote!(#name) } else { quote!(#text) };
    if is_optional {
        quote!((#value).as_ref().map(|value| (#name, value.to_string())))
    } else {
        quote!(Some((#name, (#value).to_string())))
    }
}

/// The effect of one case, which either the case or its enum must state, but not both. There is no
/// default: a caller assumes that a write with the effect `None` did not happen, so a forgotten
/// effect could make it store the write twice.
fn stated_effect(effect: Option<TokenStream>, effects: Effects, span: Span) -> Result<TokenStream> {
    let problem = match (effect, effects) {
        (Some(effect), Effects::PerCase) => return Ok(effect),
        (None, Effects::AllNone) => return Ok(quote!(::quipu_types::Effect::None)),
        (None, Effects::PerCase) => {
            "state `effect = None` or `effect = Unknown`; if no error of this enum can follow a \
             proposal, mark the enum with `#[op(no_effect)]` instead"
        }
        (Some(_), Effects::AllNone) => {
            "remove `#[op(no_effect)]` from the enum, and state every effect"
        }
    };
    Err(Error::new(span, problem))
}

/// A single name is a variant of the enum `enum_path`. Any other expression is evaluated.
fn variant_of(enum_path: &TokenStream, value: &Expr) -> TokenStream {
    let is_name = matches!(value, Expr::Path(path) if path.path.get_ident().is_some());
    if is_name { quote!(#enum_path::#value) } else { quote!(#value) }
}

/// Whether one of the attributes is `#[name(flag)]`.
fn has_flag(attributes: &[Attribute], name: &str, flag: &str) -> bool {
    let mut named = attributes.iter().filter(|attribute| attribute.path().is_ident(name));
    named.any(|attribute| attribute.parse_args::<Ident>().is_ok_and(|found| found == flag))
}
