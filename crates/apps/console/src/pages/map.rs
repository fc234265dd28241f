//! Which services publish to which topics, and which handle them. A service that does both appears
//! twice, so the map is a few columns and needs no graph layout.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use maud::{Html, html};
use quipu_gateway::Result;
use quipu_insight::queues::{self, Status};
use quipu_insight::summary::Summary;

use crate::letters::Letters;
use crate::parts::{self, Tone};
use crate::shown;
use crate::url::Url;
use crate::viewer::{Refresh, Reply, Viewer};

/// Maximum number of entries that a column shows. Of the others, it shows only their number.
const ENTRIES_MAX: usize = 25;
/// The distance between two entries in pixels, as in the style sheet.
const PITCH_PIXELS: usize = 64;
/// Maximum number of dead-letter topics that are read to count dead letters by group.
const COUNTED_TOPICS: usize = 5;

/// A service that publishes to a topic, or handles it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Edge {
    service: String,
    topic: String,
}

#[derive(Default)]
struct Graph {
    summary: Summary,
    publishes: BTreeSet<Edge>,
    handles: BTreeSet<Edge>,
    /// The event types of each topic.
    types: BTreeMap<String, BTreeSet<String>>,
    /// The groups of each handling service.
    groups: BTreeMap<String, Vec<String>>,
    /// The queues of each handling service.
    queues: BTreeMap<String, Vec<Status>>,
    /// The open dead letters of each group or queue.
    dead_letters: BTreeMap<String, usize>,
    /// Whether some open dead letters were not counted.
    has_more_letters: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Publishers,
    Topics,
    Handlers,
}

struct Column<'g> {
    title: &'static str,
    kind: Kind,
    names: Vec<&'g str>,
    omitted: usize,
}

impl Graph {
    async fn load(viewer: &Viewer) -> Result<Self> {
        let mut graph = Self { summary: Summary::all(viewer.client()).await?, ..Self::default() };
        graph.add_announcements(viewer).await?;
        graph.add_groups(viewer).await;
        graph.add_queues(viewer).await?;
        graph.count_dead_letters(viewer).await?;
        Ok(graph)
    }

    async fn add_announcements(&mut self, viewer: &Viewer) -> Result<()> {
        for stored in viewer.client().schemas().announcements().await? {
            let announcement = stored.announcement;
            let topic = announcement.topic.to_string();
            if !self.summary.topics.contains_key(&topic) {
                continue;
            }

            self.types.entry(topic.clone()).or_default().insert(announcement.event_type);
            let edges =
                if announcement.is_handler { &mut self.handles } else { &mut self.publishes };
            edges.insert(Edge { service: announcement.service, topic });
        }
        Ok(())
    }

    /// A group with another name than its service is recognised by its members. If it cannot be
    /// described, it appears under its own name.
    async fn add_groups(&mut self, viewer: &Viewer) {
        let services = BTreeSet::from_iter(self.handles.iter().map(|edge| edge.service.clone()));
        let unnamed = self.summary.groups.iter().filter(|(name, group)| {
            group.members > 0 && !services.is_empty() && !services.contains(*name)
        });
        let descriptions =
            join_all(unnamed.take(ENTRIES_MAX).map(|(name, _)| viewer.admin.describe_group(name)))
                .await;

        for (name, group) in &self.summary.groups {
            let members = descriptions
                .iter()
                .flatten()
                .filter(|it| it.summary.group == *name)
                .flat_map(|it| &it.members);
            let service =
                members.map(|it| &it.client).find(|it| services.contains(*it)).unwrap_or(name);
            for topic in group.topics.keys() {
                self.handles.insert(Edge { service: service.clone(), topic: topic.clone() });
            }
            self.groups.entry(service.clone()).or_default().push(name.clone());
        }
    }

    /// A queue has no members, so it belongs to a service only if it has the same name. The queues
    /// of a flow are one handler.
    async fn add_queues(&mut self, viewer: &Viewer) -> Result<()> {
        for queue in queues::list(&viewer.client().queues(), None).await? {
            let flow = quipu_insight::flows::of_queue(&queue.topic, &queue.queue);
            let service = flow.unwrap_or(&queue.queue).to_owned();
            self.handles.insert(Edge { service: service.clone(), topic: queue.topic.clone() });
            self.queues.entry(service).or_default().push(queue);
        }
        Ok(())
    }

    async fn count_dead_letters(&mut self, viewer: &Viewer) -> Result<()> {
        let topics = super::dead_letters::topics(&self.summary);
        self.has_more_letters = topics.get(COUNTED_TOPICS).is_some_and(|(_, open)| *open > 0);
        for (topic, _) in topics.into_iter().filter(|(_, open)| *open > 0).take(COUNTED_TOPICS) {
            let is_readable = self.summary.topics[topic].is_complete
                && viewer.session.may(&format!("subscribe:{topic}")).await;
            if !is_readable {
                self.has_more_letters = true;
                continue;
            }

            let mut letters = Letters::open(viewer, topic).await?;
            while let Some(batch) = letters.next_batch().await? {
                for group in batch.into_iter().filter_map(|letter| letter.group) {
                    *self.dead_letters.entry(group).or_default() += 1;
                }
            }
            self.has_more_letters |= letters.has_reached_limit();
        }
        Ok(())
    }

    /// The open dead letters that no service on the map shows, because they were not read.
    fn uncounted_dead_letters(&self) -> u64 {
        let open: u64 = self.summary.topics.values().filter_map(|it| it.dead_letters).sum();
        open.saturating_sub(self.dead_letters.values().sum::<usize>() as u64)
    }

    fn rate(&self, topic: &str) -> f64 {
        self.summary.topics.get(topic).and_then(|it| it.rate).unwrap_or(0.0)
    }

    /// The busiest topics among these edges, by name.
    fn topics<'g>(&self, title: &'static str, edges: impl Iterator<Item = &'g Edge>) -> Column<'g> {
        let mut names = Vec::from_iter(BTreeSet::from_iter(edges.map(|edge| edge.topic.as_str())));
        names.sort_by(|a, b| self.rate(b).total_cmp(&self.rate(a)));
        let omitted = names.len().saturating_sub(ENTRIES_MAX);
        names.truncate(ENTRIES_MAX);
        names.sort_unstable();
        Column { title, kind: Kind::Topics, names, omitted }
    }

    /// The busiest services of these topics, by the mean row of their topics, so that few lines cross.
    fn services(&self, kind: Kind, topics: &Column<'_>) -> Column<'_> {
        let (title, edges) = if kind == Kind::Publishers {
            ("Publishers", &self.publishes)
        } else {
            ("Handlers", &self.handles)
        };

        let mut rows = BTreeMap::<&str, Vec<usize>>::new();
        for Edge { service, topic } in edges {
            if let Some(row) = topics.names.iter().position(|it| it == topic) {
                rows.entry(service).or_default().push(row);
            }
        }

        let rate =
            |name: &str| rows[name].iter().map(|row| self.rate(topics.names[*row])).sum::<f64>();
        let mut names = Vec::from_iter(rows.keys().copied());
        names.sort_by(|a, b| rate(b).total_cmp(&rate(a)));
        let omitted = names.len().saturating_sub(ENTRIES_MAX);
        names.truncate(ENTRIES_MAX);
        names.sort_by_key(|name| {
            let mean_row_hundredths = 100 * rows[name].iter().sum::<usize>() / rows[name].len();
            (mean_row_hundredths, *name)
        });
        Column { title, kind, names, omitted }
    }

    /// The whole map, or what is upstream and downstream of one service.
    fn columns<'g>(&'g self, centre: &'g str) -> Vec<Column<'g>> {
        if centre.is_empty() {
            let topics = self.topics("Topics", self.publishes.iter().chain(&self.handles));
            let handlers = self.services(Kind::Handlers, &topics);
            return vec![self.services(Kind::Publishers, &topics), topics, handlers];
        }

        let read = self.topics("Reads", self.handles.iter().filter(|edge| edge.service == centre));
        let written = self
            .topics("Publishes to", self.publishes.iter().filter(|edge| edge.service == centre));
        let service_column =
            Column { title: "Service", kind: Kind::Handlers, names: vec![centre], omitted: 0 };
        let handlers = self.services(Kind::Handlers, &written);
        vec![self.services(Kind::Publishers, &read), read, service_column, written, handlers]
    }

    fn topic_entry(&self, name: &str) -> Html {
        let types = Vec::from_iter(self.types.get(name).into_iter().flatten().map(String::as_str));
        let rate = self.summary.topics.get(name).and_then(|topic| topic.rate);
        html! {
            div.entry.topic {
                p {
                    (shown::topic(name))
                    span.muted.wide { (shown::or_unknown(rate.map(shown::rate))) }
                }
                p.muted {
                    span { (types.join(", ")) }
                }
                (neighbours("From", &self.publishes, name))
                (neighbours("To", &self.handles, name))
            }
        }
    }

    fn entry(&self, kind: Kind, name: &str, is_centre: bool) -> Html {
        match kind {
            Kind::Topics => self.topic_entry(name),
            Kind::Handlers => self.handler_entry(name, is_centre),
            Kind::Publishers => html! {
                div.entry.centre[is_centre] {
                    p { (shown::link(&Url::service(name), name)) }
                }
            },
        }
    }

    /// A service, with its most urgent queue, its slowest group and its dead letters.
    fn handler_entry(&self, name: &str, is_centre: bool) -> Html {
        let groups = self.groups.get(name).into_iter().flatten();
        let queue = self.queues.get(name).into_iter().flatten().min_by_key(|queue| queue.state);
        let queue_names = self.queues.get(name).into_iter().flatten().map(|queue| &queue.queue);
        let readers = BTreeSet::from_iter(groups.clone().chain(queue_names));
        let dead_count: usize =
            readers.into_iter().filter_map(|reader| self.dead_letters.get(reader)).sum();
        let worst =
            groups.map(|group| (group, &self.summary.groups[group])).max_by_key(|(_, figures)| {
                (super::groups::tone(figures) != Tone::Good, figures.lag_ms)
            });

        html! {
            div.entry.centre[is_centre] {
                p { (shown::link(&Url::service(name), name)) }
                @if worst.is_some() || queue.is_some() {
                    p {
                        @if let Some(queue) = queue {
                            a.wide[dead_count > 0] href=(Url::queue(&queue.topic, &queue.queue)) {
                                (super::queues::state(queue.state))
                            }
                        }
                        @if let Some((group, figures)) = worst {
                            @let (tone, word) = super::groups::state(figures);
                            a.wide[dead_count > 0] href=(Url::group(group)) {
                                (tone.status(if tone == Tone::Warning {
                                    format!(
                                        "{} behind, {}",
                                        shown::number(figures.lag),
                                        shown::age(figures.lag_ms)
                                    )
                                } else {
                                    word.to_owned()
                                }))
                            }
                        }
                        @if dead_count > 0 {
                            a href="/dead-letters" {
                                (Tone::Broken.status(shown::counted(dead_count, "dead letter")))
                            }
                        }
                    }
                }
            }
        }
    }

    /// The lines between two columns, which are centred in a height of `rows`.
    fn lines(&self, left: &Column<'_>, right: &Column<'_>, rows: usize) -> Html {
        let y = |column: &Column<'_>, name: &str| {
            let row = column.names.iter().position(|it| *it == name)?;
            Some((rows - column.names.len() + 2 * row + 1) * PITCH_PIXELS / 2)
        };
        let is_read = left.kind == Kind::Topics;
        let edges = if is_read { &self.handles } else { &self.publishes };

        html! {
            svg.edges
                viewBox={ "0 0 100 " (rows * PITCH_PIXELS) }
                height=(rows * PITCH_PIXELS)
                preserveAspectRatio="none"
                role="img"
                aria-label="Connections"
            {
                @for Edge { service, topic } in edges {
                    @let (from, to) = if is_read { (topic, service) } else { (service, topic) };
                    @if let (Some(start), Some(end)) = (y(left, from), y(right, to)) {
                        @let width = 1.25 + 2.0 * (1.0 + self.rate(topic)).log10();
                        path.idle[self.rate(topic) == 0.0]
                            d=(format!("M0,{start}C50,{start} 50,{end} 100,{end}"))
                            stroke-width=(format!("{width:.1}"))
                            data-tip={ (from) " → " (to) } {}
                    }
                }
            }
        }
    }
}

/// The services on one side of a topic. A phone shows them instead of the lines.
fn neighbours(label: &str, edges: &BTreeSet<Edge>, topic: &str) -> Html {
    let edges = edges.iter().filter(|edge| edge.topic == topic);
    let mut services = Vec::from_iter(edges.map(|edge| edge.service.as_str()));
    let omitted = services.len().saturating_sub(ENTRIES_MAX);
    services.truncate(ENTRIES_MAX);

    html! {
        @if !services.is_empty() {
            div.neighbours {
                span.muted { (label) " " }
                (services.join(", "))
                @if omitted > 0 { ", and " (shown::number(omitted)) " more" }
            }
        }
    }
}

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let graph = Graph::load(viewer).await?;
    let centre = viewer.text("service");
    let mut columns = graph.columns(&centre);
    columns.retain(|column| !column.names.is_empty());
    let rows = columns.iter().map(|column| column.names.len()).max().unwrap_or(0);
    let (parent, title) =
        if centre.is_empty() { (None, "Map") } else { (Some(("Map", "/map")), centre.as_str()) };

    let body = html! {
        (parts::header(parent, title, "quipu catalog build", ""))
        (parts::incomplete_notice(&graph.summary))
        @let uncounted = graph.uncounted_dead_letters();
        @if uncounted > 0 {
            (Tone::Note.notice(html! {
                "The counts of the services leave out "
                a href="/dead-letters" { (shown::counted(uncounted, "dead letter")) }
                "."
            }))
        }
        @if graph.has_more_letters {
            (Tone::Note.notice(html! {
                "The map counts only some of the open "
                a href="/dead-letters" { "dead letters" }
                ", so a service may have more."
            }))
        }
        @if columns.len() < 2 {
            (parts::empty(
                "map",
                "No connections are known",
                "A service appears here when it publishes or handles typed events, \
                 or reads as a group or from a queue.",
                "quipu sub TOPIC --group billing",
            ))
        } @else {
            div.map {
                @for (index, column) in columns.iter().enumerate() {
                    @if index > 0 { (graph.lines(&columns[index - 1], column, rows)) }
                    section {
                        h2.label {
                            (column.title)
                            @if column.omitted > 0 {
                                ", and " (shown::number(column.omitted)) " quieter ones"
                            }
                        }
                        div {
                            @for name in &column.names {
                                (graph.entry(column.kind, name, *name == centre))
                            }
                        }
                    }
                }
            }
        }
        p.progress {
            span {
                span.about-edges { "Wider lines carry more events. " }
                "Select a service to centre it. "
                "Services report their own names, and Kafka and HTTP producers are unknown."
            }
        }
    };
    Reply::page(title, Refresh::MODERATE, body)
}
