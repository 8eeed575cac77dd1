//! Makes a session valid on all nodes of a cluster, also without a majority: operators need the console most then.
//!
//! A node tells the others of each login and logout. Since they may miss that, a node asks them about a session that it
//! does not know, and every few seconds about one that is in use. A logout that any of them remembers wins.

use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_node::broker::Broker;
use posthouse_node::cluster::requests::relay::{Command, SURVEY_TIME};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Key, Session, Sessions};

/// How long a session is used before the other nodes are asked again.
const TRUSTED_TIME: Duration = Duration::from_secs(5);

/// How long they are waited for then. The call that follows may have to wait for a silent node, too.
const RECHECK_TIME: Duration = Duration::from_millis(150);

/// Logouts that are remembered.
const ENDED_MAX: usize = 4096;

/// A login, a logout, or a login that has displaced another.
#[derive(Serialize, Deserialize)]
pub(super) struct News {
    /// As in the file.
    pub(super) open: Option<Value>,
    pub(super) ended: Option<Key>,
}

impl Command for News {
    const NAME: &str = "share_console_session";
    const IS_BULKY: bool = false;
    type Output = ();
}

/// Asks what a node knows of a session, which counts as its use.
#[derive(Serialize, Deserialize)]
struct Check(Key);

impl Command for Check {
    const NAME: &str = "check_console_session";
    const IS_BULKY: bool = false;
    type Output = News;
}

impl Sessions {
    /// Answers other nodes from now on.
    pub(crate) fn serve(self: &Arc<Self>, broker: &Arc<Broker>) {
        let (told, asked) = (self.clone(), self.clone());
        broker.serve_command(move |_, news: News| {
            told.learn(&news);
            told.keep();
            Ok(())
        });
        broker.serve_command(move |_, Check(key)| Ok(asked.news_of(key)));
    }

    /// Persists a change, and blocks until the other nodes know of it.
    pub(super) fn announce(&self, broker: &Broker, news: &News) {
        if broker.is_in_cluster() {
            self.learn(news);
        }
        let told = broker.call_others(news);
        self.keep();
        told.wait();
    }

    /// Asks the other nodes about a session, unless they were asked a moment ago.
    pub(super) async fn refresh(&self, broker: &Broker, key: Key) {
        let now = Instant::now();
        let checked = self
            .known
            .lock()
            .get(&key)
            .filter(|session| !session.is_over(now))
            .and_then(|session| session.checked);
        let patience = match checked {
            Some(at) if now.duration_since(at) < TRUSTED_TIME => return,
            Some(_) => RECHECK_TIME,
            None => SURVEY_TIME,
        };
        let answers = broker.call_others_within(&Check(key), patience).await;
        answers.iter().for_each(|news| self.learn(news));
        self.known.lock().entry(key).and_modify(|session| session.checked = Some(now));
    }

    fn news_of(&self, key: Key) -> News {
        let (now, ended) = (Instant::now(), self.ended.lock().contains(&key).then_some(key));
        let mut known = self.known.lock();
        let open = known.get_mut(&key).filter(|session| !session.is_over(now)).map(|session| {
            session.used = now;
            session.to_json(&key)
        });
        News { open, ended }
    }

    fn learn(&self, news: &News) {
        let mut ended = self.ended.lock();
        if let Some(key) = news.ended.filter(|key| !ended.contains(key)) {
            if ended.len() >= ENDED_MAX {
                ended.pop_front();
            }
            ended.push_back(key);
            self.known.lock().remove(&key);
        }
        if let Some((key, session)) = news.open.as_ref().and_then(Session::from_json)
            && !ended.contains(&key)
        {
            // This node's copy knows when it was last renewed here.
            let grant = self.known.lock().get(&key).and_then(|known| known.grant.clone()).or(session.grant);
            self.insert(key, Session { checked: Some(session.used), grant, ..session });
        }
    }
}
