/* Recognizes the events in which a shard gets another primary.
 *
 * The text of such an event has addresses as the recording sentinel knows them, so it may differ between sentinels.
 * The shard's name, the kind of event and the epoch in the text identify the change.
 */
#ifndef KV_TOPOLOGY_PRIMARY_CHANGE_H
#define KV_TOPOLOGY_PRIMARY_CHANGE_H

struct primary_change {
    const char *shard, *event, *text;
};

/* Returns a static copy of `event` if that is a change of primary, and otherwise NULL. */
const char *primary_change_kind(const char *event);

/* Returns false if either event is not a change of primary. */
bool primary_change_equal(struct primary_change a, struct primary_change b);

#endif
