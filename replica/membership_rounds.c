/* Rounds of questions: what all other members know, and what is done about it.
 *
 *   START       the configuration names this node, whose process was started: convene_start decides
 *   TELLS       a primary tells the roster to those that are not connected, and hears of a later one; so does a replica
 *               that finds no primary: the one that is named may not have been told
 *   REMOVES     a primary wants to take a member out, or was refused by one: has somebody else become the primary?
 *   PROMOTION   an operator's wish: convene_promotion decides ...
 *   PROMISES    ... and the others promise the new epoch
 *
 * With sentinels their register stands in for START and REMOVES, and has the last word on a promotion.
 */
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/host.h"
#include "kvcore/base/log.h"
#include "replica/membership_parts.h"

#include <stdio.h>
#include <sys/random.h>
#include <time.h>

enum {
    TIME_BYTES = sizeof "2026-01-01 00:00:00",
    ROUND_PERIOD_MS = 1000,
    PATIENCE_MS = 1000,
    NAMING_MS = 3000,
    HASTE_MS = 100, /* while writers wait for a silent member */
};

struct standing member_standing(const struct membership *membership)
{
    return (struct standing){.node = membership->file.node,
                             .incarnation = membership->file.incarnation,
                             .role = membership->shard.role,
                             .serves = member_serves(membership),
                             .promised = membership->shard.promised,
                             .tail = membership->shard.tail,
                             .roster = membership->file.roster,
                             .priority = membership->options.priority,
                             .min_in_sync = membership->options.min_in_sync,
                             .misses_register = member_misses_register(membership),
                             .host = host_number(),
                             .time_ms = clock_real_ns(clock_system()) / 1000000};
}

static uint64_t a_chance(void)
{
    uint64_t chance = 0;
    (void)!getrandom(&chance, sizeof chance, 0);
    return chance;
}

/* Whoever is connected knows the roster, but says nothing of promises. */
static bool needs_asking(const struct membership *membership, enum round round, uint64_t node)
{
    return node != membership->file.node && (round != ROUND_TELLS || !feeders_of_node(&membership->feeders, node));
}

static void on_start(struct membership *membership)
{
    struct convened *convened = membership->convened;
    convene_start(membership->standings, membership->standing_count, a_chance(), convened);
    if (convened->what == CONVENED_WAITS) {
        if (strcmp(membership->awaited, convened->why) != 0)
            log_warning("waiting for members: %s", convened->why);
        memcpy(membership->awaited, convened->why, sizeof membership->awaited);
        return;
    }
    membership->awaited[0] = '\0';
    member_adopt(membership, &convened->roster, convened->lost);
    member_confirm(membership);
    membership->round_ms = 0; /* if another member is named it is told at once */
}

/* The others, or this node itself, may still be bound to the primary. */
static void promote_later(struct membership *membership, const char *why)
{
    membership->promotes = member_now_ms() < membership->promotes_until_ms;
    if (!membership->promotes)
        member_order_done(membership, -EBUSY, why);
}

/* While it does, the primary may answer reads. */
static bool hears_primary(const struct membership *membership) { return member_now_ms() < membership->shard.guard_ms; }

static void take_convened(struct membership *membership);

static void on_promotion(struct membership *membership)
{
    struct convened *convened = membership->convened;
    membership->convened_on = membership->file.roster.config.version;
    if (membership->releases)
        convene_release(membership->standings, membership->standing_count, membership->forced, a_chance(), convened);
    else
        convene_promotion(membership->standings, membership->standing_count, membership->options.min_in_sync,
                          membership->forced, a_chance(), convened);
    if (convened->what == CONVENED_WAITS)
        member_order_done(membership, -EBUSY, convened->why);
    else if (member_serves(membership)) /* it stays the primary, so nobody has to promise anything */
        take_convened(membership);
    else if (hears_primary(membership))
        promote_later(membership, "this node still hears the primary");
    else
        member_ask(membership, ROUND_PROMISES, convened->roster.config.epoch);
}

/* The local time, to the second. */
static void write_time(int64_t seconds, char text[TIME_BYTES])
{
    struct tm parts;
    time_t time = (time_t)seconds;
    localtime_r(&time, &parts);
    strftime(text, TIME_BYTES, "%Y-%m-%d %H:%M:%S", &parts);
}

/* The roster is the one that was convened, or another one has come first. */
static void end_promotion(struct membership *membership)
{
    char since[TIME_BYTES] = "", text[ERROR_TEXT_BYTES];
    const struct shard_config *config = &membership->file.roster.config;
    if (config->epoch != membership->convened->roster.config.epoch || config->primary != membership->file.node) {
        member_order_done(membership, -EBUSY, "the shard has changed meanwhile; `kv replicas` shows who leads it");
        return;
    }
    if (membership->releases) {
        member_order_done(membership, 0, membership->convened->why);
        return;
    }
    if (membership->fed_ms)
        write_time(clock_real_ns(clock_system()) / 1000000000 - (member_now_ms() - membership->fed_ms) / 1000, since);
    snprintf(text, sizeof text, "this node is the primary now; acknowledged changes may be missing since %s",
             since[0] ? since : "some time before this node was started");
    member_order_done(membership, 0,
                      membership->convened->lost ? text : "this node is the primary now, and has everything");
}

static void take_convened(struct membership *membership)
{
    member_adopt(membership, &membership->convened->roster, membership->convened->lost);
    end_promotion(membership);
}

void member_name_on(struct membership *membership)
{
    char text[ERROR_TEXT_BYTES];
    if (!membership->names)
        return;
    bool is_decided = membership->file.roster.config.version > membership->convened_on;
    membership->names = !is_decided && member_is_watched(membership) && member_now_ms() < membership->promotes_until_ms;
    if (membership->names) {
        member_swap_register(membership, membership->convened_on, &membership->convened->roster);
    } else if (is_decided) {
        end_promotion(membership);
    } else {
        member_explain_register(membership, text);
        member_order_done(membership, -EBUSY, text);
    }
}

/* This node has to promise as well: until the register answers it might go on acknowledging the old epoch. */
static void begin_naming(struct membership *membership)
{
    char text[ERROR_TEXT_BYTES];
    if (!member_promise(membership, membership->convened->roster.config.epoch)) {
        member_explain_register(membership, text);
        promote_later(membership,
                      member_misses_register(membership) ? text : "this node cannot promise a new epoch now");
        return;
    }
    membership->names = true;
    membership->promotes_until_ms = member_now_ms() + NAMING_MS;
    member_name_on(membership);
}

static void on_promises(struct membership *membership)
{
    struct convened *convened = membership->convened;
    char text[ERROR_TEXT_BYTES];
    for (size_t i = 1; i < membership->standing_count; i++) {
        if (membership->standings[i].granted)
            continue;
        snprintf(text, sizeof text, "%s still hears the primary",
                 roster_address(&membership->file.roster, membership->standings[i].node));
        promote_later(membership, text);
        return;
    }
    if (hears_primary(membership)) { /* it was silent, and is back */
        promote_later(membership, "this node hears the primary again");
        return;
    }
    if (convened->roster.home.registers_id) {
        begin_naming(membership);
        return;
    }
    take_convened(membership);
}

/* Nobody knows of a later configuration. So a member that refuses this epoch has promised a higher one in vain. */
static void on_removes(struct membership *membership)
{
    struct shard_todo todo = {0};
    if (!member_leads(membership))
        return;
    membership->cleared = membership->shard.config.version + 1;
    if (membership->refused)
        shard_refused(&membership->shard, membership->shard.epoch, membership->refused, member_now_ms(), &todo);
    membership->refused = 0;
    todo.propose |= membership->shard.wanted.version != 0;
    member_act(membership, &todo);
}

static const struct roster *latest_told(const struct membership *membership)
{
    const struct roster *latest = &membership->standings[0].roster;
    for (size_t i = 1; i < membership->standing_count; i++)
        if (roster_is_later(&membership->standings[i].roster.config, &latest->config))
            latest = &membership->standings[i].roster;
    return latest;
}

static void finish(struct membership *membership)
{
    enum round round = membership->round;
    membership->round = ROUND_NONE;
    membership->standings[0] = member_standing(membership);
    if (!membership->is_member || membership->on_closed)
        return;
    if (round == ROUND_TELLS || round == ROUND_REMOVES || latest_told(membership)->home.registers_id) {
        member_adopt(membership, latest_told(membership), false);
        membership->standings[0] = member_standing(membership);
    }
    if (member_is_watched(membership) && (round == ROUND_START || round == ROUND_REMOVES))
        return; /* sentinels have come meanwhile */
    if (round == ROUND_REMOVES)
        on_removes(membership);
    else if (round == ROUND_START)
        on_start(membership);
    else if (round == ROUND_PROMOTION)
        on_promotion(membership);
    else if (round == ROUND_PROMISES)
        on_promises(membership);
}

/* Two addresses may lead to one member, or to this node. */
static bool has_answered(const struct membership *membership, uint64_t node)
{
    for (size_t i = 1; i < membership->standing_count; i++)
        if (membership->standings[i].node == node)
            return true;
    return node == membership->file.node;
}

static void on_answer(void *user, const struct kv_reply *reply)
{
    struct membership *membership = user;
    struct standing standing;
    if (!reply->error && standing_decode(kv_reply_bytes(reply), &standing) == 0 &&
        standing.roster.shard == membership->file.roster.shard && !has_answered(membership, standing.node) &&
        membership->standing_count < SHARD_MEMBERS_MAX)
        membership->standings[membership->standing_count++] = standing;
    if (--membership->asked == 0)
        finish(membership);
}

static int ask_one(struct membership *membership, const char *address, const struct question *question,
                   uint32_t patience_ms, peers_on_reply *on_reply)
{
    struct buf bytes = {0};
    int rc = question_encode(&bytes, question);
    const struct kv_request request = {.op = KV_OP_MEMBER, .value = buf_bytes(&bytes)};
    if (rc == 0)
        rc = peers_call(&membership->peers, address, &request, patience_ms, on_reply, membership);
    buf_close(&bytes);
    return rc;
}

void member_ask(struct membership *membership, enum round round, uint64_t epoch)
{
    const struct roster *roster = &membership->file.roster;
    const struct question question = {.epoch = epoch, .roster = *roster};
    uint32_t patience_ms = round == ROUND_TELLS || round == ROUND_REMOVES ? HASTE_MS : PATIENCE_MS;
    if (membership->round != ROUND_NONE)
        return;
    membership->round = round;
    membership->round_ms = member_now_ms() + ROUND_PERIOD_MS;
    membership->standing_count = 1;
    membership->asked = 0;
    for (uint32_t i = 0; i < roster->config.count; i++)
        if (needs_asking(membership, round, roster->config.members[i].node) &&
            ask_one(membership, roster->addresses[i], &question, patience_ms, on_answer) == 0)
            membership->asked++;
    if (!membership->asked)
        finish(membership);
}

static void on_told(void *user, const struct kv_reply *reply) { (void)user, (void)reply; }

void member_tell_all(struct membership *membership, const struct question *question)
{
    const struct roster *roster = &question->roster;
    for (uint32_t i = 0; i < roster->config.count; i++)
        if (roster->config.members[i].node != member_id(membership))
            (void)ask_one(membership, roster->addresses[i], question, PATIENCE_MS, on_told);
}

static bool follows_nobody(const struct membership *membership)
{
    return !membership->upstream || membership->upstream->state == UPSTREAM_SEEKS;
}

void member_ask_if_due(struct membership *membership)
{
    bool is_named = membership->file.roster.config.primary == membership->file.node;
    if (membership->round != ROUND_NONE || membership->names)
        return;
    if (membership->promotes) {
        membership->promotes = false;
        member_ask(membership, ROUND_PROMOTION, 0);
    } else if (member_now_ms() < membership->round_ms) {
        return;
    } else if (is_named && !member_leads(membership) && !member_is_watched(membership)) {
        member_ask(membership, ROUND_START, 0);
    } else if (is_named || follows_nobody(membership)) {
        member_ask(membership, ROUND_TELLS, 0);
    }
}
