//! Compares the links that the definitions ask for with those that this node runs, and starts and stops them.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use posthouse_link_plans::endpoint::{Endpoint, Standing};
use posthouse_link_plans::status::{LinkId, LinkRow, LinkState, Links};
use posthouse_link_plans::wanted::{self, Binding, WantedLink};
use posthouse_link_plans::{progress, refused, review};
use posthouse_model::lasting;
use posthouse_model::name::Name;
use posthouse_model::sync::Mutex;
use posthouse_node::actions::{self, parameters};
use posthouse_node::broker::Broker;
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::monitoring::events::OPERATOR;
use posthouse_vhosts::vhost::VirtualHost;
use posthouse_vhosts::vhost::link_parameters::Switch;
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use crate::cleanup::Cleanup;
use crate::dialer::{Dialer, Inside};
use crate::link::{self, STOP_TIME, Setup};

/// How often the definitions and the leaders are looked at. Work that takes long makes it rarer.
const PERIOD: Duration = Duration::from_millis(100);

const NEVER_USED: &str =
    "paused, because an earlier release or a migration has stored it: use posthouse ctl resume_link";
const HELD: &str = "stopped, because it may exceed the permissions of the policy maker who set it in an earlier \
                    release: review it, then use posthouse ctl resume_link";

/// The links of a node.
pub struct RunningLinks {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl RunningLinks {
    /// Runs them from now on, on the present runtime.
    pub fn start(broker: &Arc<Broker>, links: Arc<Links>, inside: Inside) -> Self {
        let (stop, stopped) = oneshot::channel();
        let (vhosts, running, ending, dialers) = Default::default();
        let reconciler =
            Reconciler { broker: broker.clone(), links, inside, vhosts, running, ending, dialers };
        Self { stop, task: tokio::spawn(lasting::task("links", reconciler.run(stopped))) }
    }

    /// Stops them, after a moment for the messages that are under way.
    pub async fn stop(self) {
        drop(self.stop);
        // What is not acknowledged by then is sent again.
        let _ = timeout(2 * STOP_TIME, self.task).await;
    }
}

/// The links of a virtual host, and what they were computed from.
struct Wanted {
    vhost: Arc<VirtualHost>,
    revision: u64,
    cluster_name: String,
    links: BTreeMap<LinkId, WantedLink>,
}

/// A link of this node.
struct Running {
    link: WantedLink,
    /// Why it has no task, and whether that is a pause.
    hindrance: Option<(String, LinkState)>,
    bindings: watch::Sender<Arc<[Binding]>>,
    /// Dropping the sender stops the task.
    task: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

struct Reconciler {
    broker: Arc<Broker>,
    links: Arc<Links>,
    inside: Inside,
    vhosts: HashMap<String, Wanted>,
    running: BTreeMap<LinkId, Running>,
    /// The tasks of links that were stopped. A successor waits for them.
    ending: HashMap<LinkId, JoinHandle<()>>,
    /// By the names of their connections. The links of an upstream share theirs.
    dialers: HashMap<String, Vec<Weak<Dialer>>>,
}

impl Reconciler {
    async fn run(mut self, mut stopped: oneshot::Receiver<()>) {
        loop {
            let began = Instant::now();
            self.read_definitions().await;
            self.reconcile();
            if timeout(PERIOD.max(began.elapsed() * 10), &mut stopped).await.is_ok() {
                break;
            }
        }
        let tasks: Vec<_> = self.running.into_values().filter_map(|running| Some(running.task?.1)).collect();
        for task in tasks.into_iter().chain(self.ending.into_values()) {
            // The panic hook has reported a panic.
            let _ = task.await;
        }
    }

    async fn read_definitions(&mut self) {
        let (mut known, cluster_name) = (std::mem::take(&mut self.vhosts), self.broker.cluster_name());
        for vhost in self.broker.vhosts().list() {
            let revision = vhost.revision();
            let is_current = |(_, known): &(String, Wanted)| {
                Arc::ptr_eq(&known.vhost, &vhost)
                    && known.revision == revision
                    && known.cluster_name == cluster_name
            };
            if let Some((name, wanted)) = known.remove_entry(vhost.name().as_str()).filter(is_current) {
                self.vhosts.insert(name, wanted);
                continue;
            }
            let (broker, of) = (self.broker.clone(), vhost.clone());
            let links = match vhost.has_links() {
                true => spawn_blocking(lasting::work("links", move || wanted::links_of(&broker, &of))).await,
                false => Ok(BTreeMap::new()),
            };
            // Without an answer the links must not seem to be removed.
            let Ok(links) = links else { return std::future::pending().await };
            self.vhosts.insert(
                vhost.name().to_string(),
                Wanted { vhost, revision, cluster_name: cluster_name.clone(), links },
            );
        }
    }

    fn reconcile(&mut self) {
        let (vhosts, pause) = (std::mem::take(&mut self.vhosts), self.broker.external_pause());
        let restarts = std::mem::take(&mut *self.links.restarts.lock());
        let (broker, none) = (self.broker.clone(), BTreeMap::new());
        let links_beside = |id: &LinkId| vhosts.get(&id.vhost).map_or(&none, |wanted| &wanted.links);
        let is_over = |id: &LinkId, running: &mut Running| {
            links_beside(id).get(id).is_none_or(|link| {
                !link.is_here(&broker, id) || !running.is_as(link, pause) || restarts.contains(id)
            })
        };
        for (id, running) in self.running.extract_if(.., is_over).collect::<Vec<_>>() {
            let dial = |endpoints: &[Endpoint]| self.dialer(&id, "source", endpoints, Standing::Trusted);
            let cleanup = pause
                .is_none()
                .then(|| Cleanup::of(&broker, &id, &running.link, links_beside(&id), dial))
                .flatten();
            self.stop(id, running, cleanup);
        }
        for (id, link) in vhosts.values().flat_map(|wanted| &wanted.links) {
            match self.running.get_mut(id) {
                Some(running) => running.follow(link),
                None if link.is_here(&broker, id) => self.start(id, link, pause),
                None => {}
            }
        }
        self.ending.retain(|_, task| !task.is_finished());
        self.vhosts = vhosts;
    }

    fn dialer(&mut self, id: &LinkId, end: &str, endpoints: &[Endpoint], standing: Standing) -> Arc<Dialer> {
        let name = format!("{} '{}' in '{}' ({end})", id.component, id.name, id.vhost);
        let known = self.dialers.entry(name.clone()).or_default();
        known.retain(|dialer| dialer.strong_count() > 0);
        known
            .iter()
            .filter_map(Weak::upgrade)
            .find(|dialer| dialer.endpoints == endpoints && dialer.standing == standing)
            .unwrap_or_else(|| {
                let (inside, memory) = (self.inside.clone(), self.broker.memory().clone());
                let dialer = Arc::new(Dialer::new(endpoints.to_vec(), standing, name, inside, memory));
                known.push(Arc::downgrade(&dialer));
                dialer
            })
    }

    fn start(&mut self, id: &LinkId, link: &WantedLink, pause: Option<&str>) {
        let node = self.broker.settings().node_name.clone();
        let mut row =
            LinkRow { link: id.clone(), id: id.digest(), node, since: now_ms(), ..LinkRow::default() };
        row.failed_deliveries = progress::stored_cuts(&self.broker, id);
        link.plan.iter().for_each(|plan| row.describe(plan));
        let plan = link.allowed_plan(&self.broker);
        let hindrance = match (link.switch, &plan) {
            (Switch::Unused, _) => Some((NEVER_USED.to_owned(), LinkState::Paused)),
            // No operator has asked for it, so it is a problem.
            (Switch::Held, _) => Some((HELD.to_owned(), LinkState::Down)),
            (Switch::Paused, _) => Some((String::new(), LinkState::Paused)),
            _ if pause.is_some() => pause.map(|pause| (pause.to_owned(), LinkState::Paused)),
            (_, Err(problem)) => Some((problem.clone(), LinkState::Down)),
            (_, Ok(plan)) if review::admit(&self.broker, id, plan) => None,
            // The next round finds its new switch.
            (_, Ok(_)) => return,
        };
        if let Some((problem, state)) = &hindrance {
            (row.state, row.error) = (*state, Some(problem.clone()).filter(|problem| !problem.is_empty()));
            if !problem.is_empty() {
                warn!(vhost = id.vhost, name = id.name, object = id.object, problem, "link does not run");
            }
        }
        let (row, (bindings, followed)) = (Arc::new(Mutex::new(row)), watch::channel(link.bindings.clone()));
        self.links.rows.lock().insert(id.clone(), row.clone());
        let task = plan.ok().filter(|_| hindrance.is_none()).map(|plan| {
            let setup = Setup {
                id: id.clone(),
                broker: self.broker.clone(),
                source: self.dialer(id, "source", &plan.sources, Standing::Trusted),
                destination: self.dialer(
                    id,
                    "destination",
                    &plan.destinations,
                    if plan.keeps_routes { Standing::Enqueuing } else { Standing::Trusted },
                ),
                aside: self.dialer(
                    id,
                    "refused",
                    &refused::plan(id, &plan).destinations,
                    Standing::Enqueuing,
                ),
                plan,
                queue: link.queue.clone(),
                bindings: followed,
                row,
            };
            let (stop, stopped) = oneshot::channel();
            (stop, tokio::spawn(lasting::task("link", run(setup, self.ending.remove(id), stopped))))
        });
        self.running.insert(id.clone(), Running { link: link.clone(), hindrance, bindings, task });
    }

    fn stop(&mut self, id: LinkId, running: Running, cleanup: Option<Cleanup>) {
        self.links.rows.lock().remove(&id);
        let tasks = [self.ending.remove(&id), running.task.map(|(_, task)| task)];
        self.dialers.retain(|_, known| known.iter().any(|dialer| dialer.strong_count() > 0));
        let end = async move {
            for task in tasks.into_iter().flatten() {
                // The panic hook has reported a panic.
                let _ = task.await;
            }
            if let Some(cleanup) = cleanup {
                Box::pin(cleanup.run()).await;
            }
        };
        self.ending.insert(id, tokio::spawn(end));
    }
}

impl Running {
    /// Whether it is still what the definitions ask for.
    fn is_as(&self, link: &WantedLink, pause: Option<&str>) -> bool {
        let paused = self.hindrance.as_ref().filter(|(_, state)| *state == LinkState::Paused);
        let is_same_plan = match (&self.link.plan, &link.plan) {
            (Ok(own), Ok(wanted)) => Arc::ptr_eq(own, wanted) || own == wanted,
            (own, wanted) => own == wanted,
        };
        is_same_plan
            && self.link.switch == link.switch
            && self.link.queue.as_ref().map(Arc::as_ptr) == link.queue.as_ref().map(Arc::as_ptr)
            && (link.switch != Switch::On || paused.map(|(why, _)| &**why) == pause)
    }

    /// Passes new bindings on, and takes the new plan, so that the next comparison is one of pointers.
    fn follow(&mut self, link: &WantedLink) {
        if !Arc::ptr_eq(&self.link.bindings, &link.bindings) && self.link.bindings != link.bindings {
            self.bindings.send_replace(link.bindings.clone());
        }
        self.link = link.clone();
    }
}

/// Runs a link after its predecessor, and deletes the parameter of a shovel that is done.
async fn run(setup: Setup, predecessor: Option<JoinHandle<()>>, stop: oneshot::Receiver<()>) {
    if let Some(task) = predecessor {
        // The panic hook has reported a panic.
        let _ = task.await;
    }
    let (broker, LinkId { vhost, component, name, .. }) = (setup.broker.clone(), setup.id.clone());
    if !Box::pin(link::run(setup, stop)).await {
        return;
    }
    let clear = move || {
        let clear = || parameters::clear_parameter(&broker, &vhost, &component, &name);
        match actions::change(&broker, &Name::truncated(OPERATOR), clear) {
            Ok(()) => info!(vhost, name, "shovel is done, and was deleted"),
            Err(problem) => warn!(vhost, name, %problem, "shovel is done, but was not deleted"),
        }
    };
    let _ = spawn_blocking(clear).await;
}
