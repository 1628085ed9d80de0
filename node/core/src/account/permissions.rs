//! The subjects that a user may publish and subscribe to, by nats-server's rules.

use headwater_protocol::ack::AckSubject;
use headwater_protocol::subject;
use headwater_protocol::wire_error::WireError;

use super::responses::ResponseLimit;
use crate::interest::FilterMap;

const SHORT_ACK_TOKENS: usize = 9;

/// Filters, each for every subscriber or only for some queue groups.
#[derive(Debug, Default)]
pub struct Rules {
    by_filter: FilterMap<Rule>,
    filters: Vec<Box<[u8]>>,
}

#[derive(Debug, Default)]
struct Rule {
    is_plain: bool,
    /// Names of queue groups, which may have wildcards.
    queues: Vec<Box<[u8]>>,
}

/// What the rules for one subject say.
struct Found {
    is_plain: bool,
    /// Whether the queue group is named. `None` without a group, or without a rule for groups.
    has_queue: Option<bool>,
}

impl Rules {
    /// Reads entries of the form `FILTER` or `FILTER QUEUE`. An invalid filter matches nothing.
    pub fn new(entries: &[String]) -> Self {
        let mut rules = Self::default();
        for mut words in entries.iter().map(|entry| entry.split_ascii_whitespace().map(str::as_bytes)) {
            let filter = words.next().unwrap_or_default();
            let Ok(rule) = rules.by_filter.get_or_insert_with(filter, Rule::default) else { continue };
            match words.next() {
                Some(queue) => rule.queues.push(queue.into()),
                None => rule.is_plain = true,
            }
            rules.filters.push(filter.into());
        }
        rules
    }

    fn find(&self, subject: &[u8], queue: Option<&[u8]>) -> Found {
        let rules = self.by_filter.matches(subject);
        let mut queues = rules.iter().flat_map(|rule| &rule.queues).peekable();
        let queue = queue.filter(|_| queues.peek().is_some());
        Found {
            is_plain: rules.iter().any(|rule| rule.is_plain),
            has_queue: queue.map(|queue| queues.any(|named| subject::is_subset(queue, named))),
        }
    }
}

/// The lists for publishing, or those for subscribing.
#[derive(Debug, Default)]
pub struct Access {
    /// `None` allows every subject.
    pub allow: Option<Rules>,
    /// Wins over `allow`.
    pub deny: Rules,
}

impl Access {
    /// Whether a publish or subscription is accepted. Wildcards in `subject` count as ordinary tokens, so
    /// [`Access::must_filter`] says whether a subscription can still match more than is allowed.
    pub fn allows(&self, subject: &[u8], queue: Option<&[u8]>) -> bool {
        // Where rules for queue groups apply, they alone decide for a queue subscription.
        let allows = |Found { is_plain, has_queue }| has_queue.unwrap_or(is_plain);
        self.allow.as_ref().is_none_or(|allow| allows(allow.find(subject, queue))) && !self.denies(subject, queue)
    }

    /// Whether the deny list has the subject.
    pub fn denies(&self, subject: &[u8], queue: Option<&[u8]>) -> bool {
        let denies = |Found { is_plain, has_queue }| is_plain || has_queue == Some(true);
        !self.deny.filters.is_empty() && denies(self.deny.find(subject, queue))
    }

    /// Whether each message for an accepted subscription must be checked with [`Access::allows`].
    pub fn must_filter(&self, filter: &[u8]) -> bool {
        // Only a filter that ends in `>` can pass the allow list and still match more than it allows: a rule with `*`
        // in that position accepts it.
        let exceeds = |allow: &Rules| {
            filter.ends_with(b">")
                && allow.filters.iter().any(|rule| subject::matches(rule, filter) && !subject::is_subset(filter, rule))
        };
        subject::has_wildcards(filter)
            && (self.deny.filters.iter().any(|rule| subject::overlaps(rule, filter))
                || self.allow.as_ref().is_some_and(exceeds))
    }
}

/// Everything that restricts one user.
#[derive(Debug, Default)]
pub struct Permissions {
    /// For publishes.
    pub publish: Access,
    /// For subscriptions.
    pub subscribe: Access,
    /// Replies that the user may publish whatever the lists say.
    pub responses: Option<ResponseLimit>,
}

impl Permissions {
    /// Why a publish is rejected. `is_response` is asked only if the lists do not allow it.
    pub fn check_publish(
        &self,
        subject: &[u8],
        reply: Option<&[u8]>,
        is_response: impl FnOnce() -> bool,
    ) -> Option<WireError> {
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        // The long form of an ack names its stream two tokens later than the rules expect. No node issues it.
        let is_long_ack = AckSubject::parse(subject).is_some() && subject::tokens(subject).count() > SHORT_ACK_TOKENS;
        if is_long_ack || !(self.publish.allows(subject, None) || is_response()) {
            return Some(WireError::PublishPermission(text(subject)));
        }
        // A responder would acknowledge a message on this client's behalf.
        reply.filter(|reply| reply.starts_with(b"$JS.ACK.")).map(|reply| WireError::ReplyPermission(text(reply)))
    }

    /// The permission to reply that a request grants its receiver, if the lists do not already allow the reply subject.
    /// Subjects of the server's API are never granted, because a responder could send itself a request with any reply
    /// subject.
    pub fn grant_for(&self, reply: &[u8]) -> Option<ResponseLimit> {
        let is_for_server = reply.starts_with(b"$JS.API.") || reply.starts_with(b"$SYS.");
        self.responses.filter(|_| !is_for_server && !self.publish.allows(reply, None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access(allow: Option<&[&str]>, deny: &[&str]) -> Access {
        let rules = |list: &[&str]| Rules::new(&list.iter().map(|entry| (*entry).to_owned()).collect::<Vec<_>>());
        Access { allow: allow.map(rules), deny: rules(deny) }
    }

    fn allows(access: &Access, entry: &str) -> bool {
        let mut words = entry.split(' ').map(str::as_bytes);
        access.allows(words.next().unwrap(), words.next())
    }

    #[test]
    fn deny_wins_and_an_allow_list_excludes_the_rest() {
        let both = access(Some(&["orders.>", "ping"]), &["orders.*.secret"]);
        for (subject, allowed) in [("orders.new", true), ("ping", true), ("orders.a.secret", false), ("orders", false)]
        {
            assert_eq!(allows(&both, subject), allowed, "{subject}");
        }
        assert!(allows(&access(None, &["a"]), "b") && !allows(&access(None, &["a"]), "a"));
        assert!(!allows(&access(Some(&[]), &[]), "a"));
    }

    #[test]
    fn queue_rules_decide_for_queue_subscriptions() {
        let rules = access(Some(&["jobs v1", "jobs *.dev", "logs", "both", "both v1"]), &["logs *.prod"]);
        for (entry, allowed) in [
            ("jobs", false),
            ("jobs v1", true),
            ("jobs a.dev", true),
            ("jobs v2", false),
            ("logs", true),
            ("logs any", true),
            ("logs a.prod", false),
            ("both", true),
            ("both v2", false),
        ] {
            assert_eq!(allows(&rules, entry), allowed, "{entry}");
        }
    }

    #[test]
    fn neither_acks_nor_responses_reach_beyond_the_rules() {
        let responses = Some(ResponseLimit { messages: 1, expires_ms: 1 });
        let user = Permissions { publish: access(Some(&["$JS.ACK.S.C.>"]), &[]), responses, ..Permissions::default() };
        let rejects = |subject: &str| user.check_publish(subject.as_bytes(), None, || false).is_some();
        assert!(!rejects("$JS.ACK.S.C.1.1.1.1.0") && rejects("$JS.ACK.S.C.SECRET.D.1.1.1.1.0"));
        assert_eq!(
            [&b"_INBOX.a"[..], b"$JS.API.STREAM.DELETE.S"].map(|reply| user.grant_for(reply)),
            [responses, None]
        );
    }

    #[test]
    fn an_unfiltered_subscription_matches_only_allowed_subjects() {
        let filters = ["a", "a.b", "a.*", "*.b", "a.>", "*.*", "*.>", "*", ">", "a.*.c", "a.b.>"];
        let subjects = ["a", "b", "a.b", "a.c", "b.b", "a.b.c", "a.c.c", "b.b.b"];
        let mut filtered = 0;
        for allow in filters {
            for deny in filters.map(|deny| vec![deny]).into_iter().chain([vec![]]) {
                let rules = access(Some(&[allow]), &deny);
                for filter in filters.into_iter().filter(|filter| allows(&rules, filter)) {
                    let mut matched = subjects.iter().filter(|s| subject::matches(filter.as_bytes(), s.as_bytes()));
                    let must_filter = rules.must_filter(filter.as_bytes());
                    filtered += usize::from(must_filter);
                    assert!(must_filter || matched.all(|s| allows(&rules, s)), "{filter}: {allow}, not {deny:?}");
                }
            }
        }
        assert!(filtered > 0 && !access(Some(&["_INBOX.>"]), &["a.>"]).must_filter(b"_INBOX.x.*"));
    }
}
