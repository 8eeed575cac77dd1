//! Files as people save them, and the reports on their mistakes.

use super::*;

const DOCUMENT: &str = "{\"users\": [{\"name\": \"caf\u{e9}\", \"password\": \"pw\"}]}\n";

fn import_file(file: &[u8]) -> std::result::Result<Vec<String>, String> {
    let broker = in_memory();
    let imported = import(&broker, file, ImportOptions::default()).map_err(|error| error.to_string())?;
    crate::authenticate_user(broker.authorities(), "caf\u{e9}", b"pw").unwrap();
    Ok(imported.left_out)
}

#[test]
fn files_are_read_as_editors_and_shells_save_them() {
    let utf16: Vec<u8> = DOCUMENT.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (name, file) in [
        ("byte order mark", [b"\xef\xbb\xbf", DOCUMENT.as_bytes()].concat()),
        ("UTF-16", [b"\xff\xfe", &utf16[..]].concat()),
        ("line ends of Windows", DOCUMENT.replace('\n', "\r\n").into_bytes()),
        ("blank lines", format!("\n\n{DOCUMENT}\n\n").into_bytes()),
    ] {
        assert_eq!(import_file(&file), Ok(vec![]), "{name}");
    }
    let titled = format!("Exporting definitions in JSON to standard output ...\n{DOCUMENT}");
    assert_eq!(import_file(titled.as_bytes()), Ok(vec!["the lines before the first '{'".to_owned()]));
}

#[test]
fn file_without_a_document_is_refused_in_plain_words() {
    let json = |got: &str| format!("expected definitions as a JSON object, got {got}");
    for (file, text) in [
        (&b""[..], json("an empty file")),
        (b" \r\n", json("an empty file")),
        (b"{\"users\": [],\n}", json("a comma after the last element at line 2 column 1")),
        (b"title\n{\"users\": [],\n}", json("a comma after the last element at line 3 column 1")),
        (b"{\"users\": [", json("the end of the file: it is cut off at line 1 column 11")),
        (b"{}\n{}", json("more text after the last '}' at line 2 column 1")),
        (b"{users: []}", json("a name that is not in double quotes at line 1 column 2")),
        (b"{\n  \"users\": [}", json("a syntax error (expected value) at line 2 column 13")),
        (b"[]", json("another value at line 1 column 0")),
        (
            b"{\n\"caf\xe9\": 1}",
            "definitions: expected UTF-8, got other bytes in line 2; save the file as UTF-8".to_owned(),
        ),
    ] {
        assert_eq!(import_file(file), Err(text), "{}", String::from_utf8_lossy(file));
    }
}

fn mistakes(broker: &Broker, document: &Value) -> Vec<String> {
    match import(broker, document.to_string().as_bytes(), ImportOptions::default()) {
        Err(AdminError::Definitions(error)) => error.mistakes().to_vec(),
        other => panic!("expected mistakes, got {other:?}"),
    }
}

#[test]
fn all_mistakes_are_reported_at_once_and_nothing_is_changed() {
    let broker = in_memory();
    let before = export(&broker, "4", "1");
    let mut document = json!({
        "users": [{"name": "good", "tags": []}, {"name": "bad", "tags": 1}],
        "vhosts": [{"name": "v"}],
        "permissions": [
            {"user": "good", "vhost": "v", "configure": "", "write": "", "read": ""},
            {"user": "bad", "vhost": "v", "configure": "", "write": "", "read": ""},
            {"user": "nobody", "vhost": "v", "configure": "", "write": "", "read": ""},
        ],
        "exchanges": [{"vhost": "v", "name": "e", "type": "x-foo"}],
        "queues": [{"vhost": "v", "name": "q", "arguments": {"x-max-length": -1}}, {"vhost": "w", "name": "q"}],
    });
    assert_eq!(
        mistakes(&broker, &document),
        [
            "user 'bad': tags: expected a list of texts, got a number",
            "exchange 'e' in vhost 'v': unknown exchange type 'x-foo'",
            "permissions of user 'nobody' in vhost 'v': user 'nobody' does not exist",
            "queue 'q' in vhost 'v': invalid arg 'x-max-length' for queue 'q' in vhost 'v': {value_negative,-1} \
             (expected 0 or more)",
            "queue 'q' in vhost 'w': vhost 'w' does not exist",
        ]
    );
    let first = "user 'bad': tags: expected a list of texts, got a number (the first of 5 mistakes)";
    assert_eq!(refused(&broker, &document), first);
    document["queues"] = (0..132).map(|n| json!({"vhost": "w", "name": format!("q{n}")})).collect();
    let many = mistakes(&broker, &document);
    assert_eq!((many.len(), many[100].as_str()), (NOTES_MAX + 1, "and 35 more"));
    assert_eq!(export(&broker, "4", "1"), before);
}

#[test]
fn different_objects_of_one_name_are_refused() {
    let broker = in_memory();
    let queue = |vhost: &str, durable: bool| json!({"vhost": vhost, "name": "q", "durable": durable});
    let document = json!({
        "vhosts": [{"name": "v"}],
        "queues": [queue("/", true), queue("v", false), queue("/", true), queue("/", false)],
        "users": [{"name": "u", "tags": []}, {"name": "u", "tags": ["administrator"]}],
    });
    assert_eq!(
        mistakes(&broker, &document),
        [
            "users: name 'u' has conflicting definitions",
            "queues: name 'q', vhost '/' has conflicting definitions",
        ]
    );
    let unnamed = json!({"queues": [1, 2, {"vhost": "/"}, {"vhost": "/", "durable": false}]});
    assert_eq!(
        mistakes(&broker, &unnamed),
        [
            "queues[0]: expected an object, got a number",
            "queues[1]: expected an object, got a number",
            "queues[2]: expected a field 'name', got none",
            "queues[3]: expected a field 'name', got none",
        ]
    );
    let merged = br#"{"queues": [], "queues": [{"vhost": "/", "name": "q"}]}"#;
    let refused = import(&broker, merged, ImportOptions::default()).unwrap_err().to_string();
    assert_eq!(refused, "queues: expected one section of this name, got more");
    imported(&broker, &json!({"queues": [queue("/", true), queue("/", true)]}));
}
