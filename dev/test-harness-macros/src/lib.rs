//! The attribute `#[test]` of the crate `test-harness`.
#![forbid(unsafe_code)]

use proc_macro::{Delimiter, TokenStream, TokenTree};

/// Registers a function as a test. The README of `test-harness` lists the options.
#[proc_macro_attribute]
pub fn test(options: TokenStream, item: TokenStream) -> TokenStream {
    let name = function_name(item.clone()).expect("#[test] must be on a function");

    let mut calls = method_calls(options);
    if let Some(reason) = ignore_reason(item.clone()) {
        calls.push_str(&format!(".ignore({reason})"));
    }

    let registration = format!(
        "::test_harness::inventory::submit! {{
            ::test_harness::Test::new(
                concat!(module_path!(), \"::{name}\"),
                file!(),
                || ::test_harness::Termination::report({name}()),
            ){calls}
        }}"
    );
    let mut output: TokenStream = registration.parse().expect("the options are valid tokens");
    output.extend(item);
    output
}

fn function_name(item: TokenStream) -> Option<String> {
    let mut tokens = item.into_iter().map(|token| token.to_string());
    tokens.find(|token| token == "fn")?;
    tokens.next()
}

/// Turns `alone, programs("nft")` into `.alone().programs(&["nft"])`.
fn method_calls(options: TokenStream) -> String {
    let mut calls = String::new();
    let mut tokens = options.into_iter().peekable();
    while let Some(token) = tokens.next() {
        let TokenTree::Ident(option) = token else {
            continue;
        };

        if let Some(TokenTree::Group(list)) = tokens.peek() {
            calls.push_str(&format!(".{option}(&[{}])", list.stream()));
        } else {
            calls.push_str(&format!(".{option}()"));
        }
    }
    calls
}

/// Returns the string literal of `#[ignore = "reason"]`.
fn ignore_reason(item: TokenStream) -> Option<String> {
    for token in item {
        if let TokenTree::Group(group) = token
            && group.delimiter() == Delimiter::Bracket
            && let Some(rest) = group.stream().to_string().strip_prefix("ignore")
        {
            let (_, reason) = rest.split_once('=').expect("#[ignore] must have a reason");
            return Some(reason.to_owned());
        }
    }
    None
}
