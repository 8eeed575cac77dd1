//! A web server whose answers a test decides.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use posthouse_model::sync::Mutex;
use posthouse_model::text::percent;

/// The fields of a request's query or form, with its `path` and, if it has one, its `authorization`.
pub(crate) type Fields = BTreeMap<String, String>;

/// The status and the body; none to say nothing until the client gives up.
type Answer = Option<(u16, String)>;

pub(crate) struct WebServer {
    pub(super) url: String,
    requests: Arc<Mutex<Vec<Fields>>>,
}

impl WebServer {
    pub(crate) fn start(answer: impl Fn(&Fields) -> Answer + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server =
            Self { url: format!("http://{}", listener.local_addr().unwrap()), requests: Arc::default() };
        let (answer, requests) = (Arc::new(answer), server.requests.clone());
        thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let (answer, requests) = (answer.clone(), requests.clone());
                thread::spawn(move || serve(socket, &*answer, &requests));
            }
        });
        server
    }

    /// Returns the requests for a path so far.
    pub(super) fn requests(&self, path: &str) -> Vec<Fields> {
        self.requests.lock().iter().filter(|fields| fields["path"] == path).cloned().collect()
    }
}

fn serve(socket: TcpStream, answer: &dyn Fn(&Fields) -> Answer, requests: &Mutex<Vec<Fields>>) -> Option<()> {
    let mut reader = BufReader::new(socket);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            reader.read_line(&mut head).ok().filter(|bytes| *bytes > 0)?;
        }
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        reader.read_exact(&mut body).ok()?;
        let (target, body) = (head.split(' ').nth(1)?, String::from_utf8(body).unwrap());
        let (path, form) = target.split_once('?').unwrap_or((target, &body));
        let decode = |text: &str| String::from_utf8(percent::decode(&text.replace('+', " ")).bytes).unwrap();
        let pairs = form.split('&').filter_map(|pair| pair.split_once('=')).chain([("path", path)]);
        let login =
            head.lines().filter_map(|line| line.split_once(": ")).find(|(name, _)| *name == "authorization");
        let fields: Fields = pairs.chain(login).map(|(name, value)| (decode(name), decode(value))).collect();
        requests.lock().push(fields.clone());
        if let Some((status, body)) = answer(&fields) {
            let answer = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            reader.get_mut().write_all(answer.as_bytes()).ok()?;
        }
    }
}
