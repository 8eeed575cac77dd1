//! What the compiler needs for the Protobuf files of a registry's clients: the imports that they take for granted, and
//! limits, because it has none of its own.

use prost_reflect::prost::Message;
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{DynamicMessage, ReflectMessage, Value};
use protox::file::File;

use super::{NAME_BYTES_MAX, line_at};
use crate::definition::Mistake;

/// As in `protoc`.
pub(super) const LEVELS_MAX: usize = 32;

/// Bytes of all options in a descriptor. As text, each byte may become a name.
const OPTION_BYTES_MAX: usize = 256 << 10;

/// The text of a file that serializers do not register.
pub(super) fn built_in(path: &str) -> Option<String> {
    let path = current_path(path);
    let (_, text) = built_in_files().find(|(name, _)| *name == path)?;
    Some(format!("syntax = \"proto3\"; package {}; {text}", path.rsplit_once('/')?.0.replace('/', ".")))
}

/// The paths and bodies of the built-in files.
pub(super) fn built_in_files() -> impl Iterator<Item = (&'static str, &'static str)> {
    include_str!("protobuf_built_in.txt").split("\n== ").skip(1).filter_map(|file| file.split_once('\n'))
}

/// Some clients have another directory for Confluent's types.
pub(super) fn current_path(path: &str) -> String {
    path.replace("confluent/types/", "confluent/type/")
}

/// Refuses deep nesting, and the mistakes after which the parser might see other brackets than this function does.
pub(super) fn check_text(text: &str) -> Result<(), Mistake> {
    let (mut rest, mut open) = (text.as_bytes(), Vec::new());
    while let Some(&byte) = rest.split_off_first() {
        let offset = text.len() - rest.len();
        let expected =
            |what: &str| Err(Mistake::new(Some(line_at(text, offset)), format!("expected {what}")));
        match (byte, rest) {
            (b'/', [b'/', ..]) => rest = &rest[rest.iter().take_while(|byte| **byte != b'\n').count()..],
            (b'/', [b'*', comment @ ..]) => {
                match comment.windows(2).position(|it| it == b"*/" || it == b"/*") {
                    Some(end) if comment[end] == b'*' => rest = &comment[end + 2..],
                    _ => return expected("the end of the comment"),
                }
            }
            (b'"' | b'\'', _) => loop {
                rest = match rest {
                    [] | [b'\n' | 0, ..] => return expected("the end of the string"),
                    [end, after @ ..] if *end == byte => {
                        rest = after;
                        break;
                    }
                    [b'\\', b'\\' | b'"' | b'\'', after @ ..] | [_, after @ ..] => after,
                };
            },
            (b'#', _) => return expected("// before a comment"),
            (b'{' | b'<', _) if open.len() == LEVELS_MAX => {
                return expected(&format!("at most {LEVELS_MAX} levels"));
            }
            (b'{', _) => open.push(b'}'),
            (b'<', _) => open.push(b'>'),
            (b'}' | b'>', _) if open.pop() != Some(byte) => return expected("matching brackets"),
            _ => {}
        }
    }
    Ok(())
}

/// Parses a file, even an operator's. The compiler would follow the levels of an option until its stack overflows.
pub(super) fn parse(name: &str, text: &str) -> Result<File, protox::Error> {
    let file = File::from_source(name, text)?;
    let bare = FileDescriptorProto { source_code_info: None, ..file.file_descriptor_proto().clone() };
    let parts =
        DynamicMessage::decode(bare.descriptor(), &*bare.encode_to_vec()).map_err(protox::Error::new)?;
    if has_deep_option(&parts) {
        return Err(protox::Error::new(format!("expected options of at most {LEVELS_MAX} levels")));
    }
    Ok(file)
}

fn has_deep_option(part: &DynamicMessage) -> bool {
    part.fields().any(|(field, value)| match (field.name(), value) {
        // Only the name of an option is a list.
        ("name", Value::List(steps)) => steps.len() > LEVELS_MAX,
        ("aggregate_value", Value::String(text)) => check_text(text).is_err(),
        _ => messages_in(value).any(has_deep_option),
    })
}

fn messages_in(value: &Value) -> impl Iterator<Item = &DynamicMessage> {
    value.as_list().unwrap_or(std::slice::from_ref(value)).iter().filter_map(Value::as_message)
}

/// Refuses a new file that would take far more memory than its size suggests. A descriptor counts instead of the text.
pub(super) fn check_new(text: &str, descriptor: Option<&[u8]>) -> Result<(), Mistake> {
    let file = match descriptor {
        Some(encoded) => DynamicMessage::decode(FileDescriptorProto::default().descriptor(), encoded)
            .map_err(|_| Mistake::new(None, "expected a .proto file, or its descriptor in Base64"))?,
        None => {
            check_text(text)?;
            // The compiler reports a mistake with its line.
            let Ok(file) = File::from_source("", text) else { return Ok(()) };
            FileDescriptorProto { source_code_info: None, ..file.file_descriptor_proto().clone() }
                .transcode_to_dynamic()
        }
    };
    // The compiler panics at any other.
    if let Some(Value::String(syntax)) = file.get_field_by_name("syntax").as_deref()
        && file.has_field_by_name("syntax")
        && !matches!(syntax.as_str(), "proto2" | "proto3")
    {
        return Err(Mistake::new(None, format!("expected the syntax proto2 or proto3, got '{syntax:.40}'")));
    }
    Walk { is_compiled: descriptor.is_some(), option_bytes: 0 }.check(&file, 0, 0)
}

struct Walk {
    is_compiled: bool,
    option_bytes: usize,
}

impl Walk {
    /// `scope` is the length of the full name around this part.
    fn check(&mut self, part: &DynamicMessage, level: usize, scope: usize) -> Result<(), Mistake> {
        let expected = |what: String| Err(Mistake::new(None, format!("expected {what}")));
        let name = part.get_field_by_name(if level == 0 { "package" } else { "name" });
        let scope = scope + name.as_deref().and_then(Value::as_str).map_or(0, str::len);
        if level > LEVELS_MAX || scope > NAME_BYTES_MAX {
            return expected(format!(
                "at most {LEVELS_MAX} levels, and full names of {NAME_BYTES_MAX} bytes"
            ));
        }
        for (field, value) in part.fields() {
            for inner in messages_in(value) {
                if field.name() != "options" {
                    self.check(inner, level + 1, scope)?;
                } else if self.is_compiled {
                    self.option_bytes += inner.encoded_len();
                    // Uninterpreted options are text whose nesting nobody has checked.
                    if self.option_bytes > OPTION_BYTES_MAX || inner.has_field_by_name("uninterpreted_option")
                    {
                        return expected(format!("compiled options of at most {OPTION_BYTES_MAX} bytes"));
                    }
                }
            }
        }
        Ok(())
    }
}
