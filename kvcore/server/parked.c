#include "kvcore/server/parked.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"

#include <stdlib.h>

void parked_init(struct parked *parked)
{
    *parked = (struct parked){0};
    TAILQ_INIT(&parked->waiting);
    TAILQ_INIT(&parked->running);
}

void parked_close(struct parked *parked)
{
    CHECK(parked->count == 0);
    decoder_free(parked->decoder);
}

static uint64_t bytes_of_request(const struct parked_request *request)
{
    return sizeof *request + request->frame.capacity;
}

static void free_request(struct parked_request *request)
{
    buf_close(&request->frame);
    free(request);
}

int parked_add(struct parked *parked, void *owner, const struct message *message, const struct request_times *times)
{
    if (!parked->decoder && !(parked->decoder = decoder_new()))
        return -ENOMEM;
    struct parked_request *request = malloc(sizeof *request);
    if (!request)
        return -ENOMEM;
    *request = (struct parked_request){.owner = owner,
                                       .id = message->id,
                                       .times = *times,
                                       .is_request = message->type == MESSAGE_REQUEST,
                                       .is_cancellable = kv_op_info(message->request.op)->flags & KV_OP_T};
    int rc = request->is_request ? encode_request(&request->frame, message->id, &message->request)
                                 : encode_notification(&request->frame, &message->request);
    if (rc < 0) {
        free_request(request);
        return rc;
    }
    TAILQ_INSERT_TAIL(&parked->waiting, request, list);
    parked->count++;
    parked->bytes += bytes_of_request(request);
    return 0;
}

void parked_set_bucket_wait(struct parked *parked, struct bucket_wait wait)
{
    TAILQ_LAST(&parked->waiting, parked_list)->bucket_wait = wait;
    parked->bucket_count += wait.is_active;
}

static void unlink_request(struct parked *parked, struct parked_list *list, struct parked_request *request)
{
    TAILQ_REMOVE(list, request, list);
    parked->count--;
    parked->bucket_count -= request->bucket_wait.is_active;
    parked->bytes -= bytes_of_request(request);
}

static void drop_from(struct parked *parked, struct parked_list *list, const void *owner, bool keeps_notifications)
{
    for (struct parked_request *request = TAILQ_FIRST(list), *next; request; request = next) {
        next = TAILQ_NEXT(request, list);
        if (request->owner != owner || (keeps_notifications && !request->is_request))
            continue;
        unlink_request(parked, list, request);
        free_request(request);
    }
}

void parked_drop(struct parked *parked, const void *owner)
{
    drop_from(parked, &parked->waiting, owner, false);
    drop_from(parked, &parked->running, owner, false);
}

uint64_t parked_drop_calls(struct parked *parked, const void *owner)
{
    uint64_t count = parked->count;
    drop_from(parked, &parked->waiting, owner, true);
    drop_from(parked, &parked->running, owner, true);
    return count - parked->count;
}

static bool cancel_in(struct parked *parked, struct parked_list *list, const void *owner, uint32_t id)
{
    struct parked_request *request = TAILQ_FIRST(list);
    while (request && !(request->owner == owner && request->id == id && request->is_request && request->is_cancellable))
        request = TAILQ_NEXT(request, list);
    if (!request)
        return false;
    unlink_request(parked, list, request);
    free_request(request);
    return true;
}

bool parked_cancel(struct parked *parked, const void *owner, uint32_t id)
{
    return cancel_in(parked, &parked->waiting, owner, id) || cancel_in(parked, &parked->running, owner, id);
}

void parked_start_run(struct parked *parked)
{
    parked->run_number++;
    TAILQ_CONCAT(&parked->waiting, &parked->running, list);
    TAILQ_CONCAT(&parked->running, &parked->waiting, list);
}

void parked_run_next(struct parked *parked, parked_run *run)
{
    struct parked_request *request = TAILQ_FIRST(&parked->running);
    struct message message;
    unlink_request(parked, &parked->running, request);
    run(request->owner, message_decode(parked->decoder, buf_bytes(&request->frame), &message) == 0 ? &message : NULL,
        &request->times);
    free_request(request);
    if (!parked_is_running(parked))
        decoder_trim(parked->decoder);
}

void parked_skip_next(struct parked *parked)
{
    struct parked_request *request = TAILQ_FIRST(&parked->running);
    TAILQ_REMOVE(&parked->running, request, list);
    TAILQ_INSERT_TAIL(&parked->waiting, request, list);
}
