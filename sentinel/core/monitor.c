/* The phases of a monitor, and what is due in each. */
#include "sentinel/core/monitor.h"

#include "sentinel/core/monitor_internal.h"

#include <stdio.h>

enum {
    PROBES = 5,          /* of the primary within down-after */
    SLOW_MS = 1000,      /* period of asking the other members, and the longest of asking the primary */
    HASTE_MS = 20,       /* period of all questions while a failover may be near, ... */
    HASTE_FOR_MS = 3000, /* ... which is so long after the primary was first missed */
    SETTLING_MS = 500,   /* a new primary gets so much longer: it may have to wait for a silent member */
    VOTE_MS = 500,       /* a vote counts for so long, beside the period of asking */
    GATHER_MS = 100,     /* after the first promise, for better ones */
    LEASE_OVER_MS = 600, /* the same where it is the old primary's: the others are bound by its lease */
    ROUND_MS = 1500,     /* then a failover begins anew */
    READ_MS = 5000,      /* period of reading the register, beside hints */
    READ_AGAIN_MS = 200, /* after a failure */
    CANDIDATE_MS = 200,  /* period of probing an address at which a member may be */
    LATE_MS = 50,        /* a step that comes later than this shows that the sentinel itself has stood still */
};

static int64_t earlier(int64_t a, int64_t b) { return a < b ? a : b; }

static void enter(struct monitor *monitor, enum monitor_phase phase, int64_t now_ms)
{
    monitor->phase = phase;
    monitor->phase_ms = now_ms;
    monitor->decides = false;
}

void monitor_init(struct monitor *monitor, const struct monitor_settings *settings, monitor_on_event *on_event,
                  void *user, int64_t now_ms)
{
    *monitor = (struct monitor){
        .settings = settings, .on_event = on_event, .user = user, .wake_ms = now_ms, .phase_ms = now_ms};
    memcpy(monitor->home.name, settings->name, sizeof monitor->home.name);
    monitor_list_nodes(monitor);
}

/* --- what it knows ------------------------------------------------------------------------------------------------ */

const char *monitor_primary(const struct monitor *monitor)
{
    if (!monitor->has_served || monitor->phase != MONITOR_WATCHES)
        return "";
    const struct monitor_node *primary = &monitor->nodes[monitor_primary_at(monitor)];
    bool is_itself = primary->last.node == monitor->roster.config.primary && /* another node may have its address */
                     primary->last.shard == monitor->roster.shard;
    return is_itself && primary->last.serves && !primary->failure[0] ? primary->address : "";
}

bool monitor_is_dormant(const struct monitor *monitor)
{
    if (!monitor->settings->is_of_map || monitor_has_roster(monitor))
        return false;
    for (uint32_t i = 0; i < monitor->node_count; i++)
        if (monitor->nodes[i].last.shard && !monitor->nodes[i].last.is_foreign)
            return false;
    return true;
}

const char *monitor_entrance(const struct monitor *monitor)
{
    for (uint32_t i = 0; monitor_is_dormant(monitor) && i < monitor->node_count; i++)
        if (monitor->nodes[i].heard_ms && !monitor->nodes[i].failure[0])
            return monitor->nodes[i].address;
    return monitor_primary(monitor);
}

uint32_t monitor_quorum(const struct monitor *monitor)
{
    return monitor->settings->quorum ? monitor->settings->quorum : monitor->home.sentinels.count / 2 + 1;
}

bool monitor_has_replied(const struct monitor_node *node, int64_t now_ms)
{
    return node->heard_ms && !node->failure[0] && now_ms - node->heard_ms < SLOW_MS + MONITOR_PATIENCE_MS;
}

bool monitor_hears(const struct monitor *monitor, uint32_t i, int64_t now_ms)
{
    const struct monitor_node *node = &monitor->nodes[i];
    return monitor_has_replied(node, now_ms) && node->last.node == monitor->roster.config.members[i].node;
}

static int64_t probe_ms(const struct monitor *monitor)
{
    return earlier(monitor->settings->down_after_ms / PROBES, SLOW_MS);
}

/* The period of questions while the primary is missed. */
static int64_t haste_ms(const struct monitor *monitor, int64_t now_ms)
{
    return now_ms - monitor->suspected_ms < HASTE_FOR_MS ? HASTE_MS : earlier(probe_ms(monitor), 10 * HASTE_MS);
}

/* This sentinel's own counts. */
static uint32_t count_votes(const struct monitor *monitor, int64_t now_ms)
{
    uint32_t votes = 1;
    for (int i = 0; i < SENTINELS_MAX; i++)
        votes +=
            monitor->votes[i].sentinel && now_ms - monitor->votes[i].given_ms < VOTE_MS + haste_ms(monitor, now_ms);
    return votes;
}

/* --- reports ------------------------------------------------------------------------------------------------------ */

struct monitor_node *monitor_find_node(struct monitor *monitor, const char *address)
{
    for (uint32_t i = 0; i < monitor->node_count; i++)
        if (strcmp(monitor->nodes[i].address, address) == 0)
            return &monitor->nodes[i];
    return NULL;
}

/* A member that has lost its disk stays in the roster for a while, at the address of its successor. */
static struct monitor_node *find_answerer(struct monitor *monitor, const char *address, uint64_t id)
{
    const struct shard_config *config = &monitor->roster.config;
    const struct shard_member *member = shard_config_find(config, id);
    struct monitor_node *node = member ? &monitor->nodes[member - config->members] : NULL;
    return node && strcmp(node->address, address) == 0 ? node : monitor_find_node(monitor, address);
}

static struct sighting sighting_of(const struct monitor *monitor, const struct member_status *standing)
{
    const struct sentinel_group *home = &standing->membership.group;
    bool is_ours = home->registers_id == monitor->home.registers_id && strcmp(home->name, monitor->home.name) == 0;
    return (struct sighting){.node = standing->node,
                             .shard = standing->membership.shard,
                             .epoch = standing->membership.config.epoch,
                             .role = standing->role,
                             .serves = standing->is_serving,
                             .misses_register = standing->register_unreachable,
                             .is_free = !home->registers_id,
                             .is_foreign = home->registers_id && !is_ours,
                             .promised = standing->promised,
                             .tail = standing->tail,
                             .priority = standing->priority,
                             .min_in_sync = standing->min_in_sync,
                             .host = standing->host};
}

bool monitor_is_ours(const struct monitor *monitor, const struct sighting *sighting)
{
    return sighting->shard == monitor->roster.shard && !sighting->is_free && !sighting->is_foreign &&
           shard_config_find(&monitor->roster.config, sighting->node);
}

static void note_serving(struct monitor *monitor, int64_t now_ms)
{
    if (monitor->phase != MONITOR_WATCHES || !monitor->has_served)
        monitor_say(monitor, "up", "%s serves as the primary", monitor->nodes[monitor_primary_at(monitor)].address);
    monitor->served_ms = now_ms;
    monitor->has_served = true;
    if (monitor->phase != MONITOR_WATCHES)
        enter(monitor, MONITOR_WATCHES, now_ms);
}

struct monitor_node *monitor_heard(struct monitor *monitor, const char *address, uint64_t epoch,
                                   const struct member_status *standing, int64_t now_ms)
{
    const struct shard_config *config = &monitor->roster.config;
    monitor_consider(monitor, &standing->membership, now_ms);
    struct monitor_node *node = find_answerer(monitor, address, standing->node);
    if (!node)
        return NULL;
    if (node->last.node != standing->node || !monitor_has_replied(node, now_ms))
        node->same_since_ms = now_ms;
    node->heard_ms = now_ms;
    node->failure[0] = '\0';
    node->last = sighting_of(monitor, standing);
    uint32_t at = (uint32_t)(node - monitor->nodes);
    monitor_take_addresses(monitor, standing, now_ms);
    if (at >= config->count || config->members[at].node != standing->node || !monitor_is_ours(monitor, &node->last)) {
        node->promise.is_given = false; /* the member has left this address, and `last` no longer describes it */
        return node;
    }
    if (standing->is_serving && standing->node == config->primary && node->last.epoch == config->epoch)
        note_serving(monitor, now_ms);
    /* A reply from before the member's present incarnation would look as if the member had lost its log. */
    if (standing->granted && monitor->phase == MONITOR_GATHERS && epoch == monitor->epoch &&
        standing->incarnation >= config->members[at].incarnation)
        node->promise = (struct promise){true, standing->incarnation, standing->tail};
    return node;
}

void monitor_missed(struct monitor *monitor, const char *address, const char *why)
{
    for (uint32_t i = 0; i < monitor->node_count; i++)
        if (strcmp(monitor->nodes[i].address, address) == 0)
            snprintf(monitor->nodes[i].failure, sizeof monitor->nodes[i].failure, "%s", why);
}

void monitor_voted(struct monitor *monitor, uint64_t sentinel, uint64_t epoch, int64_t now_ms)
{
    struct monitor_vote *place = &monitor->votes[0]; /* its own, or else the oldest */
    for (int i = 1; i < SENTINELS_MAX && place->sentinel != sentinel; i++)
        if (monitor->votes[i].sentinel == sentinel || monitor->votes[i].given_ms < place->given_ms)
            place = &monitor->votes[i];
    if (monitor_misses(monitor, epoch))
        *place = (struct monitor_vote){sentinel, now_ms};
}

/* The epoch is the highest that a member has promised already, if that is a new one. Sentinels that outbid each other
 * would make the members refuse the primary that the winner has named. */
static void begin_gathering(struct monitor *monitor, int64_t now_ms)
{
    monitor->epoch = monitor->roster.config.epoch + 1;
    monitor->promised_ms = 0;
    for (uint32_t i = 0; i < monitor->node_count; i++) {
        struct monitor_node *node = &monitor->nodes[i];
        if (monitor_is_ours(monitor, &node->last) && node->last.promised > monitor->epoch)
            monitor->epoch = node->last.promised;
        node->promise = (struct promise){0};
        node->asked_ms = 0;
    }
    enter(monitor, MONITOR_GATHERS, now_ms);
}

void monitor_answered(struct monitor *monitor, const struct membership *roster, int64_t now_ms)
{
    bool decides = monitor->decides;
    enum monitor_phase phase = monitor->phase;
    monitor->calls = monitor->decides = false;
    monitor->refusal[0] = '\0';
    monitor->has_read = true;
    monitor->stored = roster->config.version;
    monitor->is_behind = monitor->stored < monitor->known;
    monitor_learn(monitor, roster, now_ms);
    if (!decides || monitor->phase == MONITOR_WATCHES)
        return;
    if (phase == MONITOR_READS && !monitor->is_behind)
        begin_gathering(monitor, now_ms);
    else
        enter(monitor, MONITOR_SUSPECTS, now_ms);
}

void monitor_refused(struct monitor *monitor, const char *why, int64_t now_ms)
{
    snprintf(monitor->refusal, sizeof monitor->refusal, "%s", why);
    monitor->calls = false;
    monitor->called_ms = now_ms;
    if (monitor->decides) /* if a swap has happened all the same, the next read shows it */
        enter(monitor, MONITOR_SUSPECTS, now_ms);
}

/* --- phases ------------------------------------------------------------------------------------------------------- */

/* Is the time here? If not, the monitor is woken then. */
static bool is_due(struct monitor_todo *todo, int64_t due_ms, int64_t now_ms)
{
    if (due_ms > now_ms)
        todo->wake_ms = earlier(todo->wake_ms, due_ms);
    return due_ms <= now_ms;
}

static void watch(struct monitor *monitor, int64_t now_ms, struct monitor_todo *todo)
{
    int64_t limit_ms = monitor->settings->down_after_ms + (monitor->has_served ? 0 : SETTLING_MS);
    if (!is_due(todo, monitor->served_ms + limit_ms, now_ms)) {
        if (monitor->has_served)
            monitor_relist(monitor, now_ms);
        return;
    }
    monitor->suspected_ms = now_ms;
    monitor->polled_ms = 0;
    monitor->told_quorum = false;
    memset(monitor->votes, 0, sizeof monitor->votes);
    enter(monitor, MONITOR_SUSPECTS, now_ms);
    monitor_say_down(monitor);
}

static void suspect(struct monitor *monitor, int64_t now_ms)
{
    uint32_t votes = count_votes(monitor, now_ms);
    if (votes < monitor_quorum(monitor))
        return;
    if (!monitor->told_quorum)
        monitor_say(monitor, "quorum", "%u of %u sentinels miss the primary, and the quorum is %u: failing over", votes,
                    monitor->home.sentinels.count, monitor_quorum(monitor));
    monitor->told_quorum = true;
    enter(monitor, MONITOR_READS, now_ms);
}

static void gather(struct monitor *monitor, int64_t now_ms, struct monitor_todo *todo)
{
    int candidate = monitor_candidate(monitor);
    if (candidate < 0) {
        if (is_due(todo, monitor->phase_ms + ROUND_MS, now_ms))
            enter(monitor, MONITOR_SUSPECTS, now_ms);
        return;
    }
    monitor->promised_ms = monitor->promised_ms ? monitor->promised_ms : now_ms;
    int64_t wait_ms = (uint32_t)candidate == monitor_primary_at(monitor) ? LEASE_OVER_MS : GATHER_MS;
    if (!monitor_has_all(monitor, (uint32_t)candidate) && !is_due(todo, monitor->promised_ms + wait_ms, now_ms))
        return;
    monitor_elect(monitor, (uint32_t)candidate, &monitor->wanted);
    monitor->expected = monitor->roster.config.version;
    enter(monitor, MONITOR_NAMES, now_ms);
}

/* --- what is due -------------------------------------------------------------------------------------------------- */

static int64_t period_of(const struct monitor *monitor, uint32_t i, int64_t now_ms)
{
    if (monitor->nodes[i].reported_ms)
        return CANDIDATE_MS;
    if (monitor->phase == MONITOR_GATHERS && !monitor->nodes[i].promise.is_given)
        return haste_ms(monitor, now_ms);
    if (!monitor_has_roster(monitor))
        return monitor_is_dormant(monitor) ? SLOW_MS : probe_ms(monitor);
    if (i != monitor_primary_at(monitor))
        return SLOW_MS;
    return monitor->has_served || monitor->phase != MONITOR_WATCHES ? probe_ms(monitor) : HASTE_MS;
}

/* A question that is nearly due goes with the others, which saves the sentinel a wake. */
static void ask_nodes(struct monitor *monitor, int64_t now_ms, struct monitor_todo *todo)
{
    for (uint32_t i = 0; i < monitor->node_count; i++) {
        struct monitor_node *node = &monitor->nodes[i];
        int64_t period_ms = period_of(monitor, i, now_ms);
        if (!node->address[0])
            continue;
        if (!node->asked_ms || now_ms - node->asked_ms >= period_ms - period_ms / 10) {
            node->asked_ms = now_ms;
            todo->asks |= 1u << i;
        }
        todo->wake_ms = earlier(todo->wake_ms, node->asked_ms + period_ms);
    }
}

static void poll_sentinels(struct monitor *monitor, int64_t now_ms, struct monitor_todo *todo)
{
    int64_t period_ms = haste_ms(monitor, now_ms);
    todo->polls = !monitor->polled_ms || is_due(todo, monitor->polled_ms + period_ms, now_ms);
    if (!todo->polls)
        return;
    monitor->polled_ms = now_ms;
    todo->wake_ms = earlier(todo->wake_ms, now_ms + period_ms);
}

static bool is_read_due(const struct monitor *monitor, int64_t now_ms, struct monitor_todo *todo)
{
    if (monitor->refusal[0] || monitor->is_behind)
        return is_due(todo, monitor->called_ms + READ_AGAIN_MS, now_ms);
    return !monitor->has_read || monitor->may_have_changed || monitor->phase == MONITOR_READS ||
           now_ms - monitor->called_ms >= (monitor->phase == MONITOR_SUSPECTS ? SLOW_MS : READ_MS);
}

static void call_register(struct monitor *monitor, int64_t now_ms, struct monitor_todo *todo)
{
    if (monitor->calls)
        return;
    if (monitor->wanted.config.version) {
        monitor->swapped = monitor->wanted;
        monitor->wanted.config.version = 0;
        todo->swap = &monitor->swapped;
        todo->expected = monitor->expected;
    } else if (monitor->phase == MONITOR_NAMES) { /* the roster has changed before the swap could begin */
        enter(monitor, MONITOR_SUSPECTS, now_ms);
        return;
    } else if (is_read_due(monitor, now_ms, todo)) {
        todo->gets = true;
    } else {
        return;
    }
    monitor->calls = true;
    monitor->decides = monitor->phase == (todo->gets ? MONITOR_READS : MONITOR_NAMES);
    monitor->may_have_changed = false;
    monitor->known = monitor_version(monitor);
    monitor->called_ms = now_ms;
}

void monitor_step(struct monitor *monitor, uint64_t registers_id, const struct sentinel_list *sentinels, int64_t now_ms,
                  struct monitor_todo *ret_todo)
{
    *ret_todo = (struct monitor_todo){.wake_ms = now_ms + SLOW_MS};
    monitor->home.registers_id = registers_id;
    monitor->home.sentinels = *sentinels;
    if (now_ms - monitor->wake_ms > LATE_MS) /* the primary's silence meanwhile proves nothing */
        monitor->served_ms = earlier(monitor->served_ms + now_ms - monitor->wake_ms, now_ms);
    if (monitor_is_dormant(monitor)) /* the search for the shard has not begun */
        monitor->phase_ms = now_ms;
    if (monitor->phase == MONITOR_WATCHES && monitor_has_roster(monitor))
        watch(monitor, now_ms, ret_todo);
    if (monitor->phase == MONITOR_GATHERS)
        gather(monitor, now_ms, ret_todo);
    if (monitor->phase == MONITOR_SUSPECTS)
        suspect(monitor, now_ms);
    if (monitor->phase != MONITOR_WATCHES)
        poll_sentinels(monitor, now_ms, ret_todo);
    monitor_follow_moves(monitor, now_ms);
    call_register(monitor, now_ms, ret_todo);
    if (registers_id)
        ask_nodes(monitor, now_ms, ret_todo);
    monitor_write_note(monitor, count_votes(monitor, now_ms), now_ms);
    monitor->wake_ms = ret_todo->wake_ms;
}

void monitor_question(const struct monitor *monitor, uint32_t node, struct status_request *ret_question)
{
    *ret_question = (struct status_request){.invitation = monitor->home};
    memcpy(ret_question->target_address, monitor->nodes[node].address, sizeof ret_question->target_address);
    /* A candidate address may lead to any node. */
    if (!monitor->nodes[node].reported_ms || monitor_is_ours(monitor, &monitor->nodes[node].last)) {
        ret_question->epoch = monitor->phase == MONITOR_GATHERS ? monitor->epoch : 0;
        ret_question->membership = monitor->roster;
    }
    if (monitor_invites(monitor, node))
        ret_question->invitation.since = monitor_version(monitor) + 1;
}
