#include "kvcore/engine/writer/commit_queue.h"

#include "kvcore/base/check.h"

/* Searches from the end. Changes come in the order of their indexes; a read may wait for an older one, but seldom for
 * one much older. */
void sync_gate_park(struct sync_gate *gate, struct sync_wait *wait)
{
    struct sync_wait *before = gate->last;
    CHECK(wait->on_open && !wait->gate);
    while (before && before->index > wait->index)
        before = before->previous;
    wait->previous = before;
    wait->next = before ? before->next : gate->first;
    *(before ? &before->next : &gate->first) = wait;
    *(wait->next ? &wait->next->previous : &gate->last) = wait;
    wait->gate = gate;
    gate->count++;
}

void sync_gate_leave(struct sync_wait *wait)
{
    struct sync_gate *gate = wait->gate;
    CHECK(gate && gate->count > 0);
    *(wait->previous ? &wait->previous->next : &gate->first) = wait->next;
    *(wait->next ? &wait->next->previous : &gate->last) = wait->previous;
    wait->next = wait->previous = NULL;
    wait->gate = NULL;
    gate->count--;
}

void sync_gate_open(struct sync_gate *gate, uint64_t index)
{
    while (gate->first && gate->first->index <= index) {
        struct sync_wait *wait = gate->first;
        sync_gate_leave(wait);
        wait->index = index;
        wait->on_open(wait, 0);
    }
}

/* Those who wait now are moved to a gate of their own first: one that is parked again by its callback waits for
 * something new. */
void sync_gate_fail(struct sync_gate *gate, int error)
{
    struct sync_gate failed = *gate;
    CHECK(error < 0);
    *gate = (struct sync_gate){0};
    for (struct sync_wait *wait = failed.first; wait; wait = wait->next)
        wait->gate = &failed;
    while (failed.first) {
        struct sync_wait *wait = failed.first;
        sync_gate_leave(wait);
        wait->on_open(wait, wait->reads ? 0 : error);
    }
}

uint64_t sync_gate_answers(const struct sync_gate *gate)
{
    uint64_t answers = 0;
    for (const struct sync_wait *wait = gate->first; wait; wait = wait->next)
        answers += wait->answers;
    return answers;
}
