//! `#[derive(OperationError)]`. Use it through `quipu-types`, whose trait of the same name
//! documents the attributes.

use proc_macro2::{Span, TokenStream};
use quote::{ToTokens, format_ident, quote};
use syn::ext::IdentExt;
use syn::parse::ParseStream;
use syn::{
    Attribute, Data, DeriveInput, Error, Expr, Field, Fields, Ident, Pat, Result, Token,
    parse_quote,
};

/// Implements `OperationError` from the `#[op(…)]` attributes of an enum's variants, or of a struct.
#[proc_macro_derive(OperationError, attributes(op))]
pub fn derive_operation_error(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    syn::parse(input).and_then(expand).unwrap_or_else(Error::into_compile_error).into()
}

/// One match arm, for each of the two methods.
struct Arm {
    pattern: TokenStream,
    classify: TokenStream,
    fields: TokenStream,
}

fn expand(mut input: DeriveInput) -> Result<TokenStream> {
    let arms = match &input.data {
        Data::Enum(data) => {
            let has_no_effect = has_flag(&input.attrs, "op", "no_effect");
            let arms = data.variants.iter().map(|variant| {
                let name = &variant.ident;
                variant_arm(&quote!(Self::#name), &variant.attrs, &variant.fields, has_no_effect)
            });
            arms.collect::<Result<Vec<_>>>()?
        }
        Data::Struct(data) => vec![variant_arm(&quote!(Self), &input.attrs, &data.fields, false)?],
        Data::Union(_) => return Err(Error::new_spanned(&input, "use an enum or a struct")),
    };

    let (classify, fields) = matches(&quote!(self), &arms);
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

/// The `match` expression of each of the two methods.
fn matches(value: &TokenStream, arms: &[Arm]) -> (TokenStream, TokenStream) {
    let classify = arms.iter().map(|Arm { pattern, classify, .. }| quote!(#pattern => #classify));
    let fields = arms.iter().map(|Arm { pattern, fields, .. }| quote!(#pattern => #fields));
    (quote!(match #value { #(#classify,)* }), quote!(match #value { #(#fields,)* }))
}

fn variant_arm(
    path: &TokenStream,
    attributes: &[Attribute],
    fields: &Fields,
    has_no_effect: bool,
) -> Result<Arm> {
    let name = |(index, field): (usize, &Field)| {
        field.ident.clone().unwrap_or_else(|| format_ident!("_{index}"))
    };
    let names: Vec<Ident> = fields.iter().enumerate().map(name).collect();
    let pattern = match fields {
        Fields::Unnamed(_) => quote!(#path(#(#names),*)),
        Fields::Named(_) | Fields::Unit => quote!(#path { #(#names),* }),
    };

    let last = names.last().map_or_else(|| quote!(()), |name| quote!(#name));
    let ops = attributes.iter().filter(|attribute| attribute.path().is_ident("op"));
    let cases =
        ops.map(|op| op.parse_args_with(|input: ParseStream<'_>| case(input, has_no_effect)));
    let mut cases = cases.collect::<Result<Vec<_>>>()?;
    if cases.is_empty() {
        if !has_flag(attributes, "error", "transparent") {
            return Err(Error::new_spanned(path, "classify this error with `#[op(Code, …)]`"));
        }
        cases.push(delegation(quote!(_), &last));
    }

    let (classify, fields) = matches(&last, &cases);
    Ok(Arm { pattern, classify, fields })
}

fn delegation(pattern: TokenStream, error: &TokenStream) -> Arm {
    Arm { pattern, classify: quote!((#error).classify()), fields: quote!((#error).fields()) }
}

/// Parses the arguments of one `#[op(…)]`.
fn case(input: ParseStream<'_>, has_no_effect: bool) -> Result<Arm> {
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
            _ => fields.push(field(&name, &value, is_optional)),
        }
    }

    let effect = stated_effect(effect, has_no_effect, span)?;
    let fields = if fields.is_empty() {
        quote!(Vec::new())
    } else {
        quote!([#(#fields),*].into_iter().flatten().collect())
    };
    Ok(Arm { pattern, classify: quote!((#code, #effect, #retry)), fields })
}

/// The expression for a field, of the type `Option<(&str, String)>`.
fn field(name: &Ident, value: &Expr, is_optional: bool) -> TokenStream {
    let text = name.to_string();
    let name = if text.starts_with(char::is_uppercase) { quote!(#name) } else { quote!(#text) };
    if is_optional {
        quote!((#value).as_ref().map(|value| (#name, value.to_string())))
    } else {
        quote!(Some((#name, (#value).to_string())))
    }
}

/// There is no implicit effect, because a caller repeats or abandons a write whose error has the
/// effect `None`.
fn stated_effect(
    effect: Option<TokenStream>,
    has_no_effect: bool,
    span: Span,
) -> Result<TokenStream> {
    let problem = match (effect, has_no_effect) {
        (Some(effect), false) => return Ok(effect),
        (None, true) => return Ok(quote!(::quipu_types::Effect::None)),
        (None, false) => {
            "state `effect = None` or `effect = Unknown`; if no error of this enum can follow a \
             proposal, mark the enum with `#[op(no_effect)]` instead"
        }
        (Some(_), true) => "remove `#[op(no_effect)]` from the enum, and state every effect",
    };
    Err(Error::new(span, problem))
}

/// A single name is a variant of the enum `of`. Any other expression is evaluated.
fn variant_of(of: &TokenStream, value: &Expr) -> TokenStream {
    let is_name = matches!(value, Expr::Path(path) if path.path.get_ident().is_some());
    if is_name { quote!(#of::#value) } else { quote!(#value) }
}

/// Whether one of the attributes is `#[name(flag)]`.
fn has_flag(attributes: &[Attribute], name: &str, flag: &str) -> bool {
    let mut named = attributes.iter().filter(|attribute| attribute.path().is_ident(name));
    named.any(|attribute| attribute.parse_args::<Ident>().is_ok_and(|found| found == flag))
}
