//! Publishes messages from [`lines`] to a queue, as they were: with the exchange and the
//! routing key that they had.

use posthouse_model::errors::{BrokerError, Permission, ResourceKind};
use posthouse_model::message::props::HeaderView;
use posthouse_model::message::section;
use posthouse_model::text::files::UTF_8_MARK;
use serde::{Deserialize, Serialize};

use crate::admin::AdminError;
use crate::admin::messages::lines;
use crate::admin::messages::send::{BATCH_BYTES, Refused, Sender};
use crate::clock::now_ms;
use crate::publish::publishing::{Destination, Message};
use crate::queue::handle::QueueHandle;
use crate::session::client::Client;

/// The progress of an import.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Imported {
    /// Lines that were read, empty ones included.
    pub lines: u64,
    /// Messages that are in the queue, and on disk if the queue requires that.
    pub messages: u64,
    /// Why the import ended early, with the number of the line; none while it continues.
    pub refused: Option<String>,
}

/// Publishes messages to a queue, and returns when they are confirmed. `before` is the result of the preceding lines.
/// Lines may end with a carriage return, and empty ones are skipped.
///
/// # Errors
/// There is no such queue, or the client may not write to it.
pub fn import(
    mut client: Client,
    queue: &str,
    lines: &[u8],
    before: &Imported,
) -> Result<Imported, AdminError> {
    client.check_access(Permission::Write, ResourceKind::Queue, queue)?;
    let found = client.vhost.find_queue(queue);
    let found = found.ok_or_else(|| BrokerError::no_queue(client.vhost.name(), queue))?;
    client.broker.check_majority(&found)?;
    let mut done = before.clone();
    if lines.is_empty() {
        return Ok(done);
    }
    let lines = lines.strip_prefix(UTF_8_MARK).filter(|_| done.lines == 0).unwrap_or(lines);
    client.broker.wait_for_lease()?;
    let (mut sender, mut gathered) = (Sender::new(client), 0);
    // The text after the last line feed counts as a line unless it is empty.
    for line in lines.strip_suffix(b"\n").unwrap_or(lines).split(|&byte| byte == b'\n') {
        done.lines += 1;
        let text = line.trim_ascii();
        let refused = match text {
            [] => continue,
            _ if is_utf_16(text) => Err("expected UTF-8, got UTF-16: save the file as UTF-8".to_owned()),
            _ => lines::split(text).enumerate().try_for_each(|(before, text)| {
                gathered += text.len();
                let put = lines::read(text).and_then(|message| sender.put(&found, &message));
                put.map_err(|problem| match before {
                    0 => problem,
                    _ => format!("its message {}: {problem}", before + 1),
                })
            }),
        };
        if let Err(problem) = refused {
            done.refused = Some(format!("line {}: {problem}", done.lines));
        }
        if done.refused.is_some() || gathered >= BATCH_BYTES {
            gathered = 0;
            confirm(&mut sender, &mut done);
        }
        if done.refused.is_some() {
            return Ok(done);
        }
    }
    confirm(&mut sender, &mut done);
    Ok(done)
}

impl Sender {
    /// Publishes a message to a queue. The error says why it is refused.
    fn put(&mut self, queue: &QueueHandle, message: &lines::Message) -> Result<(), String> {
        if let Some(reason) = self.alarm() {
            return Err(reason);
        }
        let lines::Message { exchange, routing_key, header, body } = message;
        let Self { client, publishing, sent, .. } = self;
        if section::is_in(header) {
            allow_sections(client)?;
        }
        if *sent == 0 {
            publishing.begin_batch(client, now_ms());
        }
        client.check_message_size(body.len() as u64).map_err(|refusal| refusal.to_string())?;
        // A file is often the only copy.
        let header =
            &HeaderView::parse(header).map_err(|problem| problem.to_string())?.persistent_by_default();
        client.check_header_size(header.len()).map_err(|refusal| refusal.to_string())?;
        let header = &section::as_imported(HeaderView::parse(header).map_err(|problem| problem.to_string())?);
        let header = HeaderView::parse(header).map_err(|problem| problem.to_string())?;
        let validated =
            publishing.validate_for_queue(client, &queue.definition.name, Message { header, body });
        validated.map_err(|refusal| refusal.to_string())?;
        let routing_key = routing_key.as_deref().unwrap_or(&queue.definition.name);
        let named = Destination { exchange, routing_key, mandatory: false };
        let published =
            publishing.publish_numbered_into(client, queue, named, Message { header, body }, *sent, 0);
        published.map_err(|refusal| refusal.to_string())?;
        *sent += 1;
        Ok(())
    }
}

/// Blocks until messages with a section may be published.
fn allow_sections(client: &Client) -> Result<(), String> {
    let meta = client.broker.store().meta();
    if meta.allows_sections() {
        return Ok(());
    }
    client.allow_sections().map_err(|refusal| refusal.to_string())?;
    meta.flush().map_err(|problem| problem.to_string())
}

fn confirm(sender: &mut Sender, done: &mut Imported) {
    let mut refused = None;
    done.messages += sender.confirm(&mut refused);
    let refused = refused.or_else(|| sender.wait_while_throttled());
    if let Some(Refused::Unroutable(why) | Refused::Unacceptable(why) | Refused::TakesNoMore(why)) = refused {
        done.refused.get_or_insert_with(|| format!("up to line {}: {why}", done.lines));
    }
}

/// Whether text looks like UTF-16: by its byte order mark, or because every other byte of its first character is zero.
fn is_utf_16(text: &[u8]) -> bool {
    matches!(text, [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, b'{', ..] | [b'{', 0, ..])
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::admin::messages::export_lines::Export;
    use crate::admin::operator;
    use crate::broker::Broker;
    use crate::broker::declare::QueueDeclaration;
    use crate::lifecycle::start::StorageMode;
    use crate::lifecycle::start::testing::{PLENTY_BYTES, broker};

    fn declare(broker: &Arc<Broker>, queue: &str) {
        let vhost = broker.vhost("/").unwrap();
        let declaration = QueueDeclaration { name: queue.into(), ..QueueDeclaration::default() };
        broker.declare_queue(&vhost, declaration, 0).unwrap();
    }

    fn take(broker: &Arc<Broker>, lines: &[u8]) -> Imported {
        import(operator(broker, "/").unwrap(), "q", lines, &Imported::default()).unwrap()
    }

    /// All lines of a queue, and in how many parts they came.
    fn exported(broker: &Arc<Broker>, queue: &str) -> (Vec<u8>, u64) {
        let (mut export, mut all, mut parts) =
            (Export::new(broker, ("/", queue), Vec::new(), u64::MAX, None).unwrap(), Vec::new(), 0);
        while export.progress.is_some() {
            all.extend(export.next_part().unwrap().0);
            parts += 1;
        }
        (all, parts)
    }

    #[test]
    fn exported_messages_are_the_same_after_their_import() {
        let broker = broker(StorageMode::InMemory, PLENTY_BYTES);
        ["q", "again"].iter().for_each(|queue| declare(&broker, queue));
        let line = |number: u32| {
            let payload = "x".repeat(number as usize % 1_000);
            format!(
                "{{\"exchange\":\"logs\",\"payload\":\"{payload}\",\"payload_encoding\":\"string\",\
                 \"properties\":{{\"delivery_mode\":2,\"message_id\":\"{number}\"}},\"routing_key\":\"a.{number}\"}}\n"
            )
        };
        let lines: String = (0..5_000).map(line).collect();
        assert_eq!(
            take(&broker, lines.as_bytes()),
            Imported { lines: 5_000, messages: 5_000, refused: None }
        );
        let (all, parts) = exported(&broker, "q");
        assert!(all == lines.as_bytes(), "{}", String::from_utf8_lossy(&all[..200]));
        assert!(parts >= 2, "{parts}");
        let client = operator(&broker, "/").unwrap();
        assert_eq!(import(client, "again", &all, &Imported::default()).unwrap().messages, 5_000);
        assert!(exported(&broker, "again").0 == all && exported(&broker, "q").0 == all);
    }

    #[test]
    fn import_handles_line_endings_and_encodings() {
        let broker = broker(StorageMode::InMemory, PLENTY_BYTES);
        declare(&broker, "q");
        let saved = b"\xef\xbb\xbf{\"payload\":\"a\"}\r\n\r\n  {\"payload\":\"b\"}";
        assert_eq!(take(&broker, saved), Imported { lines: 3, messages: 2, refused: None });
        assert_eq!(take(&broker, b""), Imported::default());
        let refused = |lines: &[u8]| {
            let done = take(&broker, lines);
            (done.messages, done.refused.unwrap())
        };
        let utf_16: Vec<u8> = "{\"payload\":\"a\"}\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let said = "line 1: expected UTF-8, got UTF-16: save the file as UTF-8".to_owned();
        assert_eq!(refused(&utf_16), (0, said.clone()));
        assert_eq!(refused(&[b"\xff\xfe", &utf_16[..]].concat()), (0, said));
        let said = "line 3: expected a payload, got none".to_owned();
        assert_eq!(refused(b"{\"payload\":\"a\"}\n\n{}\n{\"payload\":\"b\"}"), (1, said));
        let (all, _) = exported(&broker, "q");
        assert_eq!(all.iter().filter(|&&byte| byte == b'\n').count(), 3);
        assert!(all.windows(17).any(|part| part == b"\"routing_key\":\"q\""));
    }
}
