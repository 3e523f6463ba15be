/* Connections. Each end learns by itself that the other has closed, so a request may be carried out long after its
 * sender has given up. */
#include "tests/sim/cluster/cluster_internal.h"

enum direction { TO_PRIMARY, TO_CLIENT };

struct question {
    struct line *line;
    enum kv_op op;
    line_on_reply *on_reply; /* NULL: it has been answered */
    void *user;
    uint64_t tag;
};

struct line *line_open(struct host *host, struct primary *primary, void (*on_message)(struct line *, struct bytes),
                       void *owner)
{
    struct line *line = sim_alloc(sizeof *line);
    *line = (struct line){.host = host, .primary = primary, .on_message = on_message, .owner = owner};
    return line;
}

static void on_arrival(void *subject, uint64_t direction, struct bytes message)
{
    struct line *line = subject;
    if (direction == TO_PRIMARY)
        primary_receive(line, message);
    else if (line->on_message)
        line->on_message(line, message);
}

static int64_t later(int64_t one_ms, int64_t other_ms) { return one_ms > other_ms ? one_ms : other_ms; }

static void transmit(struct line *line, enum direction direction, struct bytes message)
{
    int64_t due_ms = later(universe.now_ms, later(line->host->cut_until_ms, line->primary->shard->host.cut_until_ms));
    due_ms += 1 + sim_below(universe.delay_ms) + (sim_strikes(200) ? sim_below(150) : 0);
    line->due_ms[direction] = later(due_ms, line->due_ms[direction]);
    universe.result.counts.messages += message.len > 0;
    sim_after(line->due_ms[direction] - universe.now_ms, on_arrival, line, direction, message);
}

void line_to_primary(struct line *line, struct bytes message) { transmit(line, TO_PRIMARY, message); }

void line_to_client(struct line *line, struct bytes message) { transmit(line, TO_CLIENT, message); }

void line_request(struct line *line, uint32_t id, const struct kv_request *request)
{
    struct buf message = {0};
    CHECK((id ? encode_request(&message, id, request) : encode_notification(&message, request)) == 0);
    line_to_primary(line, buf_bytes(&message));
    buf_close(&message);
}

void line_close(struct line *line)
{
    line->on_message = NULL;
    line_to_primary(line, (struct bytes){0});
}

/* What is on its way to a client is lost, too. */
void lines_break(struct primary *primary)
{
    universe_say("lines of shard %u break", primary->shard->number);
    for (struct line *line = LIST_FIRST(&primary->lines), *next; line; line = next) {
        next = LIST_NEXT(line, of_primary);
        if (line->on_message && sim_below(2))
            line->on_message(line, (struct bytes){0});
    }
}

/* --- single questions --------------------------------------------------------------------------------------------- */

static void conclude(struct question *question, const struct kv_reply *reply)
{
    line_on_reply *on_reply = question->on_reply;
    if (!on_reply)
        return;
    question->on_reply = NULL;
    if (question->line)
        line_close(question->line);
    on_reply(question->user, question->tag, reply);
}

static void on_silence(void *subject, uint64_t number, struct bytes bytes)
{
    (void)number, (void)bytes;
    conclude(subject, &(struct kv_reply){.error = -ETIMEDOUT, .text = "no answer"});
}

static void on_answer(struct line *line, struct bytes message)
{
    struct question *question = line->owner;
    struct kv_reply reply = {.error = KV_UNCERTAIN, .text = "the connection broke"};
    struct message decoded;
    if (message.len && !sim_strikes(25))
        CHECK(message_decode(universe.decoder, message, &decoded) == 0 &&
              decode_result(universe.decoder, question->op, 0, &reply) == 0);
    conclude(question, &reply);
}

void line_ask(struct host *host, struct primary *primary, const struct kv_request *request, line_on_reply *on_reply,
              void *user, uint64_t tag)
{
    struct question *question = sim_alloc(sizeof *question);
    *question = (struct question){NULL, request->op, on_reply, user, tag};
    if (!primary || sim_strikes(50)) {
        sim_later(1 + sim_below(50), on_silence, question);
        return;
    }
    question->line = line_open(host, primary, on_answer, question);
    bool is_late = sim_strikes(40);
    if (is_late)
        question->line->due_ms[TO_PRIMARY] = universe.now_ms + sim_below(2000);
    line_request(question->line, 1, request);
    sim_later(is_late ? 1 + sim_below(50) : 2 * SIM_PATIENCE_MS, on_silence, question);
}
