/* Logs the state of a channel that outlasts its connections, and restores it in another process (resume.h). */
#include "kvcore/client/channel_internal.h"
#include "kvcore/topology/member_address.h"

enum { SERIAL, KEY, ID, HAS_ROUNDS, IS_LOST, LEASE_MS, CACHE_LEASE_MS, SESSION_NUMBERS };

void channel_set_log(struct channel *channel, struct resume_log *log, uint32_t serial)
{
    channel->unsynced.log = channel->log = log;
    channel->unsynced.serial = serial;
    pending_set_first_round(&channel->table, log->first_round);
}

void channel_save_session(const struct channel *channel)
{
    const struct link_machine *machine = &channel->link.machine;
    const struct client_node *node;
    char members[NODES_MAX * MEMBER_ADDRESS_BYTES];
    size_t len = 0;
    /* During on_identity the machine has the new key, but the loss of the old session is not recorded yet. */
    if (!channel->log || !channel->ever_up || channel->in_on_identity)
        return;
    TAILQ_FOREACH(node, &machine->nodes.list, list) {
        if (node->is_sentinel || !node->at.host[0] || node->origin > NODE_MEMBER)
            continue;
        member_address_format(node->at.host, node->at.port, members + len);
        len += strlen(members + len);
        members[len++] = ' ';
    }
    const uint64_t numbers[SESSION_NUMBERS] = {[SERIAL] = channel->unsynced.serial,
                                               [KEY] = machine->session.key,
                                               [ID] = machine->session.id,
                                               [HAS_ROUNDS] = channel->table.supports_round,
                                               [IS_LOST] = channel->lost_session,
                                               [LEASE_MS] = (uint64_t)machine->session.lease_ms,
                                               [CACHE_LEASE_MS] = (uint64_t)channel->cache_lease_ms};
    resume_log_put(channel->log, RESUME_SESSION, bytes_make(members, len ? len - 1 : 0), numbers, SESSION_NUMBERS);
}

void channel_save_round(const struct channel *channel, uint32_t round)
{
    if (!channel->log || round <= channel->log->last_round)
        return;
    channel->log->last_round = round;
    RESUME_LOG_PUT(channel->log, RESUME_ROUND, round);
}

void channel_save(const struct channel *channel)
{
    unsynced_save(&channel->unsynced);
    channel_save_session(channel);
}

void channel_replay(struct channel *channel, const struct resume_record *record)
{
    unsynced_replay(&channel->unsynced, record);
}

void channel_restore_session(struct channel *channel, const struct resume_record *record, uint64_t new_key,
                             bool is_exhausted)
{
    struct link_machine *machine = &channel->link.machine;
    const uint64_t *numbers = record->numbers;
    bool needs_new_key = numbers[KEY] && (is_exhausted || !numbers[HAS_ROUNDS]);
    machine->session = (struct link_session){
        .key = needs_new_key ? new_key : numbers[KEY], .id = numbers[ID], .lease_ms = (int64_t)numbers[LEASE_MS]};
    machine->server = channel->unsynced.node;
    nodes_add_members(&machine->nodes, record->data);
    machine->in_shard |= machine->server.in_shard;
    machine->was_up = channel->ever_up = true;
    channel->table.supports_round = numbers[HAS_ROUNDS]; /* writes are encoded before the reply to `hello` */
    channel->lost_session = numbers[IS_LOST];
    channel->cache_lease_ms = (int64_t)numbers[CACHE_LEASE_MS];
}
