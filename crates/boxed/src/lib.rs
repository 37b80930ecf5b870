//! The attribute that boxes the future of an `async fn`. Use it as `erased::boxed`.
//!
//! This crate is internal to Quartet, so any release may change its items.
//!
//! `async-trait` and `async-recursion` give each reference its own lifetime, and relate those in a `where`
//! clause. In such a function the compiler cannot cache the proof that a type is `Send`, and repeats it for
//! every type that the future holds. That took 60% of the time to check `broker-core`. This attribute gives
//! all references one lifetime, and needs no `where` clause.

use proc_macro::TokenStream;
use quote::quote;
use syn::visit_mut::{self, VisitMut};
use syn::{
    Attribute, Block, Lifetime, ParenthesizedGenericArguments, Receiver, ReceiverKind, ReturnType,
    Signature, Token, TypeReference, Visibility, parse_macro_input, parse_quote,
};

/// Makes an `async fn` return a boxed future. It also applies to the methods of a trait.
///
/// The body of an ordinary `async fn` is compiled again in each crate that awaits it, together with
/// everything that it awaits. The body of a boxed one is compiled only in its own crate.
#[proc_macro_attribute]
pub fn boxed(_options: TokenStream, item: TokenStream) -> TokenStream {
    let Function { attributes, visibility, mut signature, body } = parse_macro_input!(item);
    if signature.asyncness.take().is_none() || !signature.generics.params.is_empty() {
        let message = "`boxed` needs an `async fn` without generic parameters";
        return syn::Error::new_spanned(signature, message).into_compile_error().into();
    }
    let mut lifetimes = ElidedLifetimes::default();
    lifetimes.visit_signature_mut(&mut signature);
    let lifetime = lifetimes.name.unwrap_or_else(|| parse_quote!('static));
    if lifetime.ident != "static" {
        signature.generics = parse_quote!(<#lifetime>);
    }
    let output = match &signature.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, output) => quote!(#output),
    };
    signature.output = parse_quote!(
        -> ::std::pin::Pin<Box<dyn Future<Output = #output> + Send + #lifetime>>
    );
    let body = body.map_or_else(|| quote!(;), |body| quote!({ Box::pin(async move #body) }));
    quote!(#(#attributes)* #visibility #signature #body).into()
}

/// A function, or the declaration of a method in a trait.
struct Function {
    attributes: Vec<Attribute>,
    visibility: Visibility,
    signature: Signature,
    body: Option<Block>,
}

impl syn::parse::Parse for Function {
    fn parse(input: syn::parse::ParseStream<'_>) -> syn::Result<Self> {
        let attributes = input.call(Attribute::parse_outer)?;
        let visibility = input.parse()?;
        let signature = input.parse()?;
        let semicolon: Option<Token![;]> = input.parse()?;
        let body = if semicolon.is_some() { None } else { Some(input.parse()?) };
        Ok(Self { attributes, visibility, signature, body })
    }
}

/// Gives every elided lifetime of a signature the same name.
#[derive(Default)]
struct ElidedLifetimes {
    /// `None` if the signature has no such lifetime.
    name: Option<Lifetime>,
}

impl ElidedLifetimes {
    fn name(&mut self) -> Lifetime {
        self.name.get_or_insert_with(|| parse_quote!('boxed)).clone()
    }
}

impl VisitMut for ElidedLifetimes {
    fn visit_receiver_mut(&mut self, receiver: &mut Receiver) {
        if let ReceiverKind::Reference(_, lifetime, _) = &mut receiver.kind {
            lifetime.get_or_insert_with(|| self.name());
        }
        visit_mut::visit_receiver_mut(self, receiver);
    }

    fn visit_type_reference_mut(&mut self, reference: &mut TypeReference) {
        reference.lifetime.get_or_insert_with(|| self.name());
        visit_mut::visit_type_reference_mut(self, reference);
    }

    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = self.name();
        }
    }

    /// The references in `Fn(&T)` belong to the closure's calls.
    fn visit_parenthesized_generic_arguments_mut(&mut self, _: &mut ParenthesizedGenericArguments) {
    }
}
