//! `definitions`: export and import of all definitions as one document.

use hyper::header::CONTENT_TYPE;
use posthouse_admin::definitions::{self, ImportOptions};

use crate::http::access::Needs::Administrator;
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Content::Object;
use crate::http::route::Route;
use crate::http::route::Verb::{Get, Post};
use crate::http::route::field::Field;
use crate::listing::shown;

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Get, "definitions", Administrator, export)
        .about("Exports virtual hosts, users, permissions, policies, queues, exchanges and bindings")
        .gives(Object),
    Route::new(Post, "definitions", Administrator, import)
        .about("Imports definitions, as JSON or as the field file of a form; nothing is deleted")
        .free_body(DOCUMENT)
        .definitions(),
    Route::new(Get, "all-configuration", Administrator, export)
        .about("The same as GET definitions")
        .gives(Object),
    Route::new(Post, "all-configuration", Administrator, import)
        .about("The same as POST definitions")
        .free_body(DOCUMENT)
        .definitions(),
    Route::new(Get, "definitions/:vhost", Administrator, export_vhost)
        .about("Exports the definitions of a virtual host")
        .gives(Object),
    Route::new(Post, "definitions/:vhost", Administrator, import)
        .about("Imports definitions into a virtual host")
        .free_body(DOCUMENT)
        .definitions(),
];

/// Fields of a document, each a list.
const DOCUMENT: &[Field] = &[
    Field::list("vhosts", "Virtual hosts").example("[{\"name\": \"new\"}]"),
    Field::list("users", "Users"),
    Field::list("permissions", "Permissions"),
    Field::list("topic_permissions", "Topic permissions"),
    Field::list("parameters", "Parameters of virtual hosts"),
    Field::list("global_parameters", "Parameters of the cluster"),
    Field::list("policies", "Policies"),
    Field::list("queues", "Queues"),
    Field::list("exchanges", "Exchanges"),
    Field::list("bindings", "Bindings"),
];

fn export(call: &Call<'_>) -> Answer {
    let facts = &call.shared.facts;
    shown(call.request, definitions::export(call.broker(), facts.rabbitmq_version, facts.version))
}

fn export_vhost(call: &Call<'_>) -> Answer {
    let facts = &call.shared.facts;
    shown(
        call.request,
        definitions::export_vhost(call.broker(), &call.vhost()?, facts.rabbitmq_version, facts.version),
    )
}

fn import(call: &Call<'_>) -> Answer {
    let vhost = call.parts.first().copied();
    if let Some(vhost) = vhost {
        call.broker().vhost(vhost).map_err(|_| Refusal::missing("vhost_not_found"))?;
    }
    let options = ImportOptions { vhost, ..ImportOptions::default() };
    let imported = definitions::import(call.broker(), document(call)?, options)?;
    // The response has no body, like RabbitMQ's.
    imported.log_left_out();
    Ok(Reply::Done)
}

/// Extracts the document from a request: the whole body, or the file of a form.
fn document<'a>(call: &Call<'a>) -> Result<&'a [u8], Refusal> {
    let given = call.request.headers.get(CONTENT_TYPE).and_then(|given| given.to_str().ok());
    let Some(form) = given.and_then(|given| given.strip_prefix("multipart/form-data")) else {
        call.expect_json()?;
        return Ok(call.payload);
    };
    call.refuse_other_site()?;
    let boundary = form.split(';').find_map(|part| part.trim().strip_prefix("boundary="));
    let file = boundary.and_then(|boundary| form_file(call.payload, boundary.trim_matches('"')));
    file.ok_or_else(|| Refusal::bad_request("expected a form with the field 'file'"))
}

/// Returns the content of the field `file` of a form.
fn form_file<'a>(form: &'a [u8], boundary: &str) -> Option<&'a [u8]> {
    const HEAD_END: &[u8] = b"\r\n\r\n";
    let delimiter = format!("--{boundary}");
    let (mut rest, delimiter) = (form, delimiter.as_bytes());
    loop {
        let part = &rest[find(rest, delimiter)? + delimiter.len()..];
        let end = find(part, delimiter)?;
        let head_end = find(&part[..end], HEAD_END)?;
        let head = String::from_utf8_lossy(&part[..head_end]);
        if head.contains("name=\"file\"") {
            let content = &part[head_end + HEAD_END.len()..end];
            return Some(content.strip_suffix(b"\r\n").unwrap_or(content));
        }
        rest = &part[end..];
    }
}

fn find(text: &[u8], wanted: &[u8]) -> Option<usize> {
    text.windows(wanted.len()).position(|window| window == wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_found_among_the_fields_of_a_form() {
        let form = "--x\r\nContent-Disposition: form-data; name=\"redirect\"\r\n\r\n/\r\n\
                    --x\r\nContent-Disposition: form-data; name=\"file\"; filename=\"d.json\"\r\n\
                    Content-Type: application/json\r\n\r\n{\"users\": []}\r\n--x--\r\n";
        assert_eq!(form_file(form.as_bytes(), "x").unwrap(), b"{\"users\": []}");
        assert_eq!(form_file(form.as_bytes(), "y"), None);
        assert_eq!(form_file(b"--x\r\n\r\n--x--", "x"), None);
    }
}
