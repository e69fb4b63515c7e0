//! Lets templates work with arbitrary bytes, as Go's do, although the `gotmpl` crate has only UTF-8 strings.
//!
//! [`encode`] represents each byte that the crate would reject or lose by a private-use character, and [`decode`]
//! reverses that. The functions that look inside a string are replaced by ones that see the original bytes.

use std::sync::Arc;

use gotmpl::{Result, Value};

use super::template::{Evaluator, call_builtin, error, index};

pub(super) fn encode(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            // `{{-` and `-}}` trim only four kinds of white space in Go, but all of Unicode's in the crate.
            let is_trimmed_wrongly = character.is_whitespace() && !" \t\r\n".contains(character);
            if is_trimmed_wrongly || byte_of(character).is_some() {
                text.extend(character.encode_utf8(&mut [0; 4]).bytes().map(escape));
            } else {
                text.push(character);
            }
        }
        text.extend(chunk.invalid().iter().copied().map(escape));
    }
    text
}

pub(super) fn decode(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    for character in text.chars() {
        match byte_of(character) {
            Some(byte) => bytes.push(byte),
            None => bytes.extend(character.encode_utf8(&mut [0; 4]).bytes()),
        }
    }
    bytes
}

/// Encodes all strings in a value.
pub(super) fn encode_value(value: &Value) -> Value {
    if let Value::Map(entries) = value {
        let entries = entries
            .iter()
            .map(|(key, value)| (encode(key.as_bytes()).into(), encode_value(value)));
        return Value::Map(Arc::new(entries.collect()));
    }
    value
        .as_str()
        .map_or_else(|| value.clone(), |text| encode(text.as_bytes()).into())
}

/// Makes the evaluator's functions treat strings as [encoded](encode).
pub(super) fn with_byte_functions(evaluator: Evaluator) -> Evaluator {
    let format = evaluator.printf();
    evaluator
        .with_function("len", len)
        .with_function("index", index_bytes)
        .with_function("slice", slice)
        .with_function("js", |args| {
            escape_with("js", args, |byte| escape(byte).into())
        })
        .with_function("urlquery", |args| {
            escape_with("urlquery", args, |byte| format!("%{byte:02X}"))
        })
        .with_function("printf", move |args| format(&with_formatted_bytes(args)?))
}

fn len(args: &[Value]) -> Result<Value> {
    match args {
        [Value::String(text)] => Ok(count(decode(text).len())),
        [Value::Map(entries)] => Ok(count(entries.len())),
        _ => call_builtin("len", args),
    }
}

fn count(number: usize) -> Value {
    Value::Int(number.try_into().unwrap_or(i64::MAX))
}

fn index_bytes(args: &[Value]) -> Result<Value> {
    let [Value::String(text), position] = args else {
        return index(args);
    };

    let byte = decode(text).get(offset(position)?).copied();
    byte.map(|byte| Value::Int(byte.into()))
        .ok_or_else(|| error(OUT_OF_RANGE))
}

fn slice(args: &[Value]) -> Result<Value> {
    let [Value::String(text), bounds @ ..] = args else {
        return call_builtin("slice", args);
    };

    let bytes = decode(text);
    let part = match bounds {
        [] => bytes.get(..),
        [start] => bytes.get(offset(start)?..),
        [start, end] => bytes.get(offset(start)?..offset(end)?),
        _ => return Err(error("a slice of a string has at most two indexes")),
    };
    Ok(encode(part.ok_or_else(|| error(OUT_OF_RANGE))?).into())
}

fn offset(value: &Value) -> Result<usize> {
    let offset = value.as_int().and_then(|number| number.try_into().ok());
    offset.ok_or_else(|| error(OUT_OF_RANGE))
}

/// Applies one of the crate's escaping functions to the valid parts of a string, and `invalid` to the other bytes.
fn escape_with(function: &str, args: &[Value], invalid: fn(u8) -> String) -> Result<Value> {
    let [Value::String(text)] = args else {
        return call_builtin(function, args);
    };

    let mut escaped = String::new();
    for chunk in decode(text).utf8_chunks() {
        escaped += &call_builtin(function, &[chunk.valid().into()])?.to_string();
        escaped.extend(chunk.invalid().iter().copied().map(invalid));
    }
    Ok(escaped.into())
}

/// Rewrites the arguments of `printf`, so that no verb prints the number of one of our private-use characters.
fn with_formatted_bytes(args: &[Value]) -> Result<Vec<Value>> {
    let mut args = args.to_vec();
    let [Value::String(format), operands @ ..] = args.as_mut_slice() else {
        return Ok(args);
    };
    if !operands.iter().any(has_escapes) {
        return Ok(args);
    }

    let mut operands = operands.iter_mut();
    let mut rewritten = String::new();
    let mut rest = &**format;
    while let Some((literal, directive)) = rest.split_once('%') {
        let verb_at = directive.find(|c| !"+-# .0123456789".contains(c));
        let (options, after) = directive.split_at(verb_at.unwrap_or(directive.len()));
        let Some(mut verb) = after.chars().next().filter(|verb| !"[*".contains(*verb)) else {
            return Err(error(UNSUPPORTED_VERB));
        };
        rest = after.split_at(verb.len_utf8()).1;

        if verb != '%'
            && let Some(operand) = operands.next().filter(|operand| has_escapes(operand))
        {
            *operand = format_bytes(options, verb, &operand.to_string())?.into();
            verb = 's';
        }
        rewritten += &format!("{literal}%{options}{verb}");
    }

    *format = (rewritten + rest).into();
    Ok(args)
}

fn format_bytes(options: &str, verb: char, text: &str) -> Result<String> {
    let bytes = decode(text);
    match (verb, options) {
        ('s' | 'v', _) if !options.contains('#') => Ok(text.to_owned()),
        ('x', "") => Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect()),
        ('X', "") => Ok(bytes.iter().map(|byte| format!("{byte:02X}")).collect()),
        ('q', "") => {
            let mut quoted = String::new();
            for chunk in bytes.utf8_chunks() {
                let part =
                    call_builtin("printf", &["%q".into(), chunk.valid().into()])?.to_string();
                quoted += part.strip_circumfix('"', '"').unwrap_or(&part);
                quoted += &chunk.invalid().escape_ascii().to_string();
            }
            Ok(format!("\"{quoted}\""))
        }
        _ => Err(error(UNSUPPORTED_VERB)),
    }
}

fn has_escapes(value: &Value) -> bool {
    let text = value.as_str().unwrap_or_default();
    text.chars().any(|character| byte_of(character).is_some())
}

fn escape(byte: u8) -> char {
    char::from_u32(FIRST_ESCAPE + u32::from(byte)).expect("these are the last 256 characters")
}

fn byte_of(character: char) -> Option<u8> {
    u32::from(character)
        .checked_sub(FIRST_ESCAPE)?
        .try_into()
        .ok()
}

const FIRST_ESCAPE: u32 = 0x10_ff00;
const OUT_OF_RANGE: &str = "the index is not a position in the string";
const UNSUPPORTED_VERB: &str = "for binary data, printf supports only %s, %v, %q, %x and %X";
