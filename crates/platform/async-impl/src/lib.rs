//! An attribute that implements an `#[async_trait]` trait for a large type, and compiles quickly.
//!
//! `#[async_trait]` boxes each future inside a method with bounds on its lifetimes. Under such
//! bounds, rustc doesn't cache its proofs that types are `Send`. For a type that contains a Raft
//! member, it then needs seconds for each method, and minutes for `sqlrep-node`.
//!
//! This attribute boxes the same future in a function without bounds:
//!
//! ```text
//!   the trait's method ─► `boxed`, with one lifetime ─► the body, as a private `async fn`
//! ```
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]

use proc_macro::TokenStream;
use proc_macro2::Span;
use quote::{format_ident, quote};
use syn::visit_mut::{VisitMut, visit_type_reference_mut};
use syn::{
    Error, FnArg, Ident, ImplItem, ImplItemFn, ItemImpl, Lifetime, ReceiverKind, ReturnType,
    Signature, Type, TypeReference, parse_macro_input, parse_quote,
};

/// Replaces `#[async_trait]` on an implementation. Neither the implementation nor its async methods
/// can be generic, and each such method needs a `self`.
#[proc_macro_attribute]
pub fn async_impl(arguments: TokenStream, item: TokenStream) -> TokenStream {
    parse_macro_input!(arguments as syn::parse::Nothing);
    let expanded = expand(parse_macro_input!(item as ItemImpl));
    expanded.unwrap_or_else(Error::into_compile_error).into()
}

fn expand(mut block: ItemImpl) -> syn::Result<proc_macro2::TokenStream> {
    let owner = block.self_ty.clone();
    let name = block.trait_.as_ref().and_then(|it| it.0.segments.last());
    let Some(name) = name.filter(|_| block.generics.params.is_empty()) else {
        let expected = "expected the implementation of a trait, without generics";
        return Err(Error::new_spanned(owner, expected));
    };
    let prefix = name.ident.to_string().to_lowercase();
    let mut private = Vec::new();
    for item in &mut block.items {
        if let ImplItem::Fn(method) = item
            && method.sig.asyncness.is_some()
        {
            private.extend(split(method, &prefix)?);
        }
    }
    Ok(quote!(impl #owner { #(#private)* } #block))
}

/// Gives `method` the signature that `#[async_trait]` declares. Returns the two private methods
/// that it calls.
fn split(method: &mut ImplItemFn, prefix: &str) -> syn::Result<[ImplItemFn; 2]> {
    let signature = method.sig.clone();
    if signature.receiver().is_none() || !signature.generics.params.is_empty() {
        let expected = "expected a method with `self`, and without generics";
        return Err(Error::new_spanned(signature, expected));
    }
    let (name, output) = match &signature.output {
        ReturnType::Default => (&signature.ident, quote!(())),
        ReturnType::Type(_, output) => (&signature.ident, quote!(#output)),
    };
    let future = quote! {
        ::std::pin::Pin<Box<dyn Future<Output = #output> + Send + 'async_trait>>
    };
    let names = (1..signature.inputs.len()).map(|at| format_ident!("argument{at}"));
    let names: Vec<Ident> = names.collect();

    let (mut body, body_name) = (method.clone(), format_ident!("__{prefix}_{name}"));
    body.sig.ident = body_name.clone();

    let boxed_name = format_ident!("{body_name}_boxed");
    let (receiver, types) = input_types(&signature, || parse_quote!('async_trait));
    let boxed = parse_quote! {
        fn #boxed_name<'async_trait>(self: #receiver, #(#names: #types),*) -> #future {
            Box::pin(self.#body_name(#(#names),*))
        }
    };

    let mut lifetimes = Vec::new();
    let (receiver, types) = input_types(&signature, || {
        let lifetime = Lifetime::new(&format!("'life{}", lifetimes.len()), Span::call_site());
        lifetimes.push(lifetime.clone());
        lifetime
    });
    *method = parse_quote! {
        fn #name<#(#lifetimes,)* 'async_trait>(self: #receiver, #(#names: #types),*) -> #future
        where
            #(#lifetimes: 'async_trait,)*
            Self: 'async_trait,
        {
            self.#boxed_name(#(#names),*)
        }
    };
    Ok([body, boxed])
}

/// Returns the types of `self` and of the other inputs. `name` supplies each elided lifetime.
fn input_types(signature: &Signature, name: impl FnMut() -> Lifetime) -> (Type, Vec<Type>) {
    let mut types = Vec::from_iter(signature.inputs.iter().map(|input| match input {
        FnArg::Receiver(receiver) => match &receiver.kind {
            ReceiverKind::Reference(_, lifetime, mutable) => parse_quote!(&#lifetime #mutable Self),
            ReceiverKind::Typed(_, typed) => (**typed).clone(),
            _ => parse_quote!(Self),
        },
        FnArg::Typed(typed) => (*typed.ty).clone(),
    }));
    let mut namer = LifetimeNamer(name);
    types.iter_mut().for_each(|it| namer.visit_type_mut(it));
    (types.remove(0), types)
}

struct LifetimeNamer<F>(F);

impl<F: FnMut() -> Lifetime> VisitMut for LifetimeNamer<F> {
    fn visit_type_reference_mut(&mut self, reference: &mut TypeReference) {
        reference.lifetime.get_or_insert_with(&mut self.0);
        visit_type_reference_mut(self, reference);
    }

    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = self.0();
        }
    }
}
