/* This node in a shard that sentinels watch: its roster is a value in their register, which it reads and changes by
 * asking any one of them.
 *
 * READS go to all sentinels side by side: they do not get in each other's way, and show who answers. A SWAP goes to the
 * one that has answered first, and only after HEDGE_MS to the next as well, since two that propose at once hold each
 * other up. Every answer is a roster that the register has held; member_adopt takes it from there.
 *
 * GOING ALONE. A primary that hears no replica may itself be the one that is cut off, and still reach the sentinel on
 * its own host. Alone in sync it would serve nobody, and nobody could replace it. So before that swap it wants to hear
 * from a majority of the sentinels, for at most ALONE_MS: time for them to fail it over. A delay is always safe.
 *
 * MOVING IN. A sentinel invites a primary that serves. The primary saves one last version without the register, which
 * names the new home. The sentinels hear of that version, and put it into the register. Until the node has read its
 * own shard there it asks for no swap: the register may hold another shard, with the version that the swap expects.
 */
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/rpc/register_value.h"
#include "replica/membership_parts.h"

#include <stdio.h>

enum {
    PATIENCE_MS = 1500, /* a sentinel gives up sooner, and says why */
    HEDGE_MS = 150,
    READ_MS = 5000,     /* the sentinels tell of changes; this is to notice that they are out of reach */
    READ_SOON_MS = 250, /* while the node has no primary, or no answer */
    READ_START_MS = 60, /* while it may not act before it has read */
    MISSED_MS = 1000,
    UNASKED_MS = 1500, /* then the sentinels may look for this node elsewhere; each read tells them where it is */
    ALONE_MS = 3000,
};

static const struct roster_home *home_of(const struct membership *membership) { return &membership->file.roster.home; }

/* --- answers ------------------------------------------------------------------------------------------------------ */

static bool is_silence(int error) { return error == -ETIMEDOUT || error == -ECONNREFUSED || error == -ECONNRESET; }

static void on_failure(struct consulted *asked, const char *why)
{
    struct consulting *consulting = &asked->membership->consulting;
    if (asked == &consulting->sentinels[consulting->preferred])
        consulting->preferred = (consulting->preferred + 1) % home_of(asked->membership)->sentinels.count;
    if (!why)
        return;
    snprintf(consulting->refusal, sizeof consulting->refusal, "%s", why);
    consulting->refused_ms = member_now_ms();
}

static void on_answer(struct consulted *asked, const struct kv_reply *reply)
{
    struct membership *membership = asked->membership;
    struct consulting *consulting = &membership->consulting;
    struct register_value value;
    struct roster roster;
    if (membership->on_closed || !member_is_watched(membership))
        return;
    if (reply->error || register_value_decode(kv_reply_bytes(reply), &value) < 0) {
        on_failure(asked, reply->error && !is_silence(reply->error) ? reply->text : NULL);
        return;
    }
    int rc = roster_from_value(&value, &roster);
    if (rc == 0 && !roster.shard && roster.config.version > membership->file.roster.config.version) {
        on_failure(asked, "`kv cluster add --force` has given its data up; start this node with an empty directory");
        return;
    }
    if (rc < 0 || roster.shard != membership->file.roster.shard || roster.config.version < home_of(membership)->since) {
        on_failure(asked, "their register does not hold this shard; `kv sentinel status` says why");
        return;
    }
    if (consulting->asked_ms)
        consulting->preferred = (uint32_t)(asked - consulting->sentinels);
    consulting->asked_ms = 0;
    consulting->heard_ms = asked->heard_ms = member_now_ms();
    consulting->refusal[0] = '\0';
    member_adopt(membership, &roster, false);
    if (membership->shard.role == SHARD_WAITS)
        member_confirm(membership);
    member_hand_on(membership);
    member_name_on(membership);
}

static bool hears_majority(const struct membership *membership)
{
    uint32_t count = home_of(membership)->sentinels.count, heard = 0;
    for (uint32_t i = 0; i < count; i++)
        heard += membership->consulting.sentinels[i].heard_ms >= membership->consulting.alone_ms;
    return heard > count / 2;
}

static void on_read(void *user, const struct kv_reply *reply)
{
    struct consulted *asked = user;
    struct membership *membership = asked->membership;
    bool had_majority = hears_majority(membership);
    asked->reads = false;
    on_answer(asked, reply);
    if (!had_majority && hears_majority(membership) && membership->shard.wanted.version &&
        membership->shard.wanted.version == membership->consulting.alone_version)
        member_act(membership, &(struct shard_todo){.propose = true});
}

static void on_swapped(void *user, const struct kv_reply *reply)
{
    struct consulted *asked = user;
    asked->swaps = false;
    on_answer(asked, reply);
}

/* --- questions ---------------------------------------------------------------------------------------------------- */

/* False: it could not be sent. */
static bool ask(struct membership *membership, uint32_t at, struct register_request *request, peers_on_reply *on_reply)
{
    struct consulting *consulting = &membership->consulting;
    const struct roster_home *home = home_of(membership);
    struct buf bytes = {0};
    request->registers_id = home->registers_id;
    request->node = membership->file.node;
    member_announce(membership, request->address);
    memcpy(request->name, home->name, sizeof request->name);
    consulting->sentinels[at].membership = membership;
    consulting->asked_ms = consulting->asked_ms ? consulting->asked_ms : member_now_ms();
    int rc = register_request_encode(&bytes, request);
    const struct kv_request call = {.op = KV_OP_REGISTER, .value = buf_bytes(&bytes)};
    if (rc == 0)
        rc = peers_call(&membership->peers, home->sentinels.addresses[at], &call, PATIENCE_MS, on_reply,
                        &consulting->sentinels[at]);
    buf_close(&bytes);
    return rc == 0;
}

void member_read_register(struct membership *membership)
{
    struct consulting *consulting = &membership->consulting;
    struct register_request request = {0};
    consulting->read_ms = member_now_ms();
    for (uint32_t i = 0; i < home_of(membership)->sentinels.count; i++)
        if (!consulting->sentinels[i].reads)
            consulting->sentinels[i].reads = ask(membership, i, &request, on_read);
}

/* The sentinel that is to get the swap of this version now; negative: none is. */
static int next_to_swap(const struct membership *membership, uint64_t version)
{
    const struct consulting *consulting = &membership->consulting;
    uint32_t count = home_of(membership)->sentinels.count;
    bool is_early = version == consulting->swap_version && member_now_ms() - consulting->swap_ms < HEDGE_MS;
    if (is_early && consulting->sentinels[consulting->swap_at].swaps)
        return -1;
    for (uint32_t i = 0; i < count; i++)
        if (!consulting->sentinels[(consulting->preferred + i) % count].swaps)
            return (int)((consulting->preferred + i) % count);
    return -1;
}

static uint32_t count_in_sync(const struct shard_config *config)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < config->count; i++)
        count += config->members[i].in_sync;
    return count;
}

/* Would this configuration leave the primary alone in sync, before it knows that others reach it? */
static bool waits_to_go_alone(struct membership *membership, const struct shard_config *config)
{
    struct consulting *consulting = &membership->consulting;
    if (!member_leads(membership) || count_in_sync(config) > 1 || count_in_sync(&membership->shard.config) == 1)
        return false;
    if (consulting->alone_version != config->version) {
        consulting->alone_version = config->version;
        consulting->alone_ms = member_now_ms();
    }
    if (hears_majority(membership) || member_now_ms() - consulting->alone_ms >= ALONE_MS)
        return false;
    member_read_register(membership);
    return true;
}

void member_swap_register(struct membership *membership, uint64_t expected, const struct roster *roster)
{
    struct consulting *consulting = &membership->consulting;
    struct buf bytes = {0};
    if (waits_to_go_alone(membership, &roster->config))
        return;
    int at = consulting->heard_ms ? next_to_swap(membership, roster->config.version) : -1;
    struct register_request request = {.expected = expected};
    if (at >= 0 && roster_to_value(roster, membership->file.node, &bytes, &request.value) == 0) {
        consulting->sentinels[at].swaps = ask(membership, (uint32_t)at, &request, on_swapped);
        consulting->swap_at = (uint32_t)at;
        consulting->swap_version = roster->config.version;
        consulting->swap_ms = member_now_ms();
    }
    buf_close(&bytes);
}

/* --- time --------------------------------------------------------------------------------------------------------- */

bool member_misses_register(const struct membership *membership)
{
    int64_t asked_ms = membership->consulting.asked_ms;
    return member_is_watched(membership) && asked_ms && member_now_ms() - asked_ms >= MISSED_MS;
}

void member_explain_register(const struct membership *membership, char text[ERROR_TEXT_BYTES])
{
    char all[ERROR_TEXT_BYTES / 2];
    sentinel_list_text(&home_of(membership)->sentinels, all, sizeof all);
    if (membership->consulting.refusal[0] && member_now_ms() - membership->consulting.refused_ms < 2 * PATIENCE_MS)
        snprintf(text, ERROR_TEXT_BYTES, "the shard waits for its sentinels: %.280s", membership->consulting.refusal);
    else
        snprintf(text, ERROR_TEXT_BYTES, "the shard waits for its sentinels, of which none answers: start %s", all);
}

static bool is_at_work(const struct membership *membership)
{
    return member_leads(membership) ? member_serves(membership)
                                    : membership->upstream && membership->upstream->state != UPSTREAM_SEEKS;
}

/* Tells the log and new clients if nobody is served for want of the register. */
static void tell_hindrance(struct membership *membership)
{
    struct consulting *consulting = &membership->consulting;
    char text[ERROR_TEXT_BYTES] = "";
    if (member_misses_register(membership) && !is_at_work(membership))
        member_explain_register(membership, text);
    if (text[0] && strcmp(text, consulting->hindrance) != 0)
        log_warning("%s", text);
    memcpy(consulting->hindrance, text, sizeof text);
    membership->engine->store.hindrance = text[0] ? consulting->hindrance : NULL;
}

void member_consult(struct membership *membership)
{
    const struct consulting *consulting = &membership->consulting;
    int64_t period_ms = is_at_work(membership) && !consulting->asked_ms ? READ_MS : READ_SOON_MS;
    if (period_ms == READ_MS && member_now_ms() - consulting->offered_ms >= UNASKED_MS)
        period_ms = MISSED_MS;
    if (!consulting->heard_ms && !member_misses_register(membership))
        period_ms = READ_START_MS;
    tell_hindrance(membership);
    if (member_is_watched(membership) && !membership->file.is_sub && member_now_ms() - consulting->read_ms >= period_ms)
        member_read_register(membership);
}

/* --- moving in and out -------------------------------------------------------------------------------------------- */

void member_home_changed(struct membership *membership)
{
    struct consulting *consulting = &membership->consulting;
    const struct roster_home *home = home_of(membership);
    char all[ERROR_TEXT_BYTES];
    consulting->asked_ms = consulting->heard_ms = consulting->read_ms = consulting->offered_ms = 0;
    consulting->refusal[0] = '\0';
    sentinel_list_text(&home->sentinels, all, sizeof all);
    if (home->registers_id)
        log_info("the sentinels %s watch this shard, under the name %s", all, home->name);
    else
        log_info("no sentinels watch this shard any more");
}

void member_offered(struct membership *membership, const struct roster_home *offer)
{
    struct roster roster = membership->file.roster;
    if (offer->registers_id && offer->registers_id == roster.home.registers_id)
        membership->consulting.offered_ms = member_now_ms();
    if (!offer->since || !offer->registers_id || member_is_watched(membership) || !member_serves(membership) ||
        membership->shard.wanted.version || membership->heir || membership->unsaved)
        return;
    roster.config.version = offer->since > roster.config.version ? offer->since : roster.config.version + 1;
    roster.home = *offer;
    roster.home.since = roster.config.version;
    member_establish(membership, &roster);
}
