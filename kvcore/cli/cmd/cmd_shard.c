/* Commands about a node as a member of a shard: replicas, replicaof, promote, sentinel release; and failover and
 * forget, about the whole shard. */
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/commands.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/cli/common/rows.h"
#include "kvcore/topology/member_address.h"

#include <ctype.h>
#include <stdio.h>

/* --- replicas ----------------------------------------------------------------------------------------------------- */

/* The columns of the table, and the fields of a row in the reply that they show. */
static const struct {
    const char *name, *field;
    enum { CELL_AS_IT_IS, CELL_YES_OR_NO, CELL_PERCENT } kind;
} columns[] = {
    {"node", "node", CELL_AS_IT_IS},
    {"address", "address", CELL_AS_IT_IS},
    {"role", "role", CELL_AS_IT_IS},
    {"state", "state", CELL_AS_IT_IS},
    {"in_sync", "in_sync", CELL_YES_OR_NO},
    {"index", "index", CELL_AS_IT_IS},
    {"behind", "behind_records", CELL_AS_IT_IS},
    {"behind_ms", "behind_ms", CELL_AS_IT_IS},
    {"copied", "copied_percent", CELL_PERCENT},
};
enum { COLUMNS = sizeof columns / sizeof columns[0], PERCENT_BYTES = 24 };

/* The field of this name in a row, which ends where the next one begins. NULL: it has none. */
static const struct kv_field *find_field(const struct kv_field *row, const struct kv_field *end, const char *name)
{
    for (const struct kv_field *field = row; field < end && (field == row || !field->begins); field++)
        if (strcmp(field->name, name) == 0)
            return field;
    return NULL;
}

/* Adds a line to the table. What the row does not tell is shown as "-". */
static void add_line(struct rows *rows, const struct tool *tool, const struct kv_field *row, const struct kv_field *end)
{
    struct kv_field cells[COLUMNS];
    char percent[PERCENT_BYTES];
    for (int i = 0; i < COLUMNS; i++) {
        const struct kv_field *field = find_field(row, end, columns[i].field);
        struct kv_field cell = field ? *field : (struct kv_field){.text = bytes_of("")};
        if (field && columns[i].kind == CELL_YES_OR_NO)
            cell.text = bytes_of(field->number ? "yes" : "no");
        if (field && columns[i].kind == CELL_PERCENT) {
            snprintf(percent, sizeof percent, "%llu%%", (unsigned long long)field->number);
            cell.text = bytes_of(percent);
        }
        cell.name = columns[i].name;
        cell.begins = i == 0;
        cells[i] = cell;
    }
    const struct kv_reply line = {.kind = KV_REPLY_ROWS, .fields = cells, .count = COLUMNS};
    rows_add(rows, tool, &line);
}

static void print_notes(const struct kv_reply *reply)
{
    const struct kv_field *end = reply->fields + reply->count;
    unsigned count = 0;
    for (const struct kv_field *row = reply->fields; row < end; row++) {
        const struct kv_field *address = row->begins ? find_field(row, end, "address") : NULL;
        const struct kv_field *note = address ? find_field(row, end, "note") : NULL;
        if (note)
            printf("%s%.*s: %.*s\n", count++ ? "" : "\n", (int)address->text.len, address->text.data,
                   (int)note->text.len, note->text.data);
    }
}

int run_replicas(struct tool *tool, int argc, char **argv)
{
    struct args args;
    struct rows rows = {0};
    args_words(&args, tool, argc, argv, 0, 0);
    const struct kv_request request = {.op = KV_OP_REPLICAS};
    const struct kv_reply *reply = tool_call(tool, &request);
    int exit_code = tool_check(tool, NULL, reply);
    if (exit_code != EXIT_OK)
        return exit_code;
    const struct kv_field *end = reply->fields + reply->count;
    if (tool->json)
        rows_add(&rows, tool, reply);
    for (const struct kv_field *field = reply->fields; !tool->json && field < end; field++)
        if (field->begins)
            add_line(&rows, tool, field, end);
    if (!tool->json && !reply->count)
        tool_complain(tool, "this node has no replicas, and is none; `kv replicaof`, asked of another node, makes that "
                            "one a replica of this");
    rows_print(&rows);
    rows_close(&rows);
    if (!tool->json)
        print_notes(reply);
    return EXIT_OK;
}

/* --- orders ------------------------------------------------------------------------------------------------------- */

/* Reads the options that were given, as those of a request. Words follow in `args`. */
static uint64_t read_options(struct args *args, struct tool *tool, int argc, char **argv, const struct option *longs)
{
    uint64_t options = 0;
    args_begin(args, tool, argc, argv, "", longs);
    for (int option; (option = args_next(args)) != ARGS_END;)
        options |= option == 's' ? KV_OPT_SUB : KV_OPT_FORCE;
    return options;
}

int shard_order(struct tool *tool, const struct kv_request *request)
{
    const struct kv_reply *reply = tool_call(tool, request);
    int exit_code = tool_check(tool, NULL, reply);
    if (exit_code != EXIT_OK)
        return exit_code;
    struct bytes text = kv_reply_bytes(reply);
    if (tool->json) {
        output_json(output_json_bytes(text));
    } else {
        output_bytes(text);
        fputc('\n', stdout);
    }
    return EXIT_OK;
}

/* Ends the program if it is left open which node is to do this. */
static void expect_one_node(const struct args *args)
{
    if (args->tool->address.by_sentinels)
        args_fail(args, "%s names sentinels: name the node that is meant, with -s kv://HOST:PORT",
                  args->tool->address.text);
    if (args->tool->address.other_count)
        args_fail(args, "%s names several nodes: name the one that is meant, with -s", args->tool->address.text);
}

/* Reads a member's address into the request. A wrong one ends the program. */
static void read_address(const struct args *args, char *text, char address[MEMBER_ADDRESS_BYTES])
{
    char why[ERROR_TEXT_BYTES];
    if (member_address_parse(text, address, why, sizeof why) < 0)
        args_fail(args, "%s: %s", text, why);
}

int run_replicaof(struct tool *tool, int argc, char **argv)
{
    struct args args;
    char address[MEMBER_ADDRESS_BYTES] = "none";
    static const struct option longs[] = {
        {"force", no_argument, NULL, 'f'}, {"sub", no_argument, NULL, 's'}, ARGS_COMMON};
    uint64_t options = read_options(&args, tool, argc, argv, longs);
    if (args.count == 2 && strcasecmp(args.words[0], "no") == 0 && strcasecmp(args.words[1], "one") == 0)
        args_fail(&args, "write `none`");
    if (args.count == 2)
        args_fail(&args, "write host and port as one word, %s:%s", args.words[0], args.words[1]);
    args_expect(&args, 1, 1);
    expect_one_node(&args);
    if (strcmp(args.words[0], "none") != 0)
        read_address(&args, args.words[0], address);
    const struct kv_request request = {.op = KV_OP_REPLICAOF, .name = bytes_of(address), .options = options};
    return shard_order(tool, &request);
}

/* Is this the number of a node, as `kv replicas` shows it? */
static bool is_node_number(const char *text)
{
    size_t digits = 0;
    while (isxdigit((unsigned char)text[digits]))
        digits++;
    return digits == 2 * sizeof(uint64_t) && !text[digits];
}

/* Asks the primary for something that concerns one of its members; `least`: how many must be named. */
static int order_about(struct tool *tool, int argc, char **argv, enum kv_op op, int least)
{
    struct args args;
    char address[MEMBER_ADDRESS_BYTES];
    struct kv_request request = {.op = op};
    args_words(&args, tool, argc, argv, least, 1);
    if (args.count && is_node_number(args.words[0])) {
        request.name = bytes_of(args.words[0]);
    } else if (args.count) {
        read_address(&args, args.words[0], address);
        request.name = bytes_of(address);
    }
    return shard_order(tool, &request);
}

int run_failover(struct tool *tool, int argc, char **argv) { return order_about(tool, argc, argv, KV_OP_FAILOVER, 0); }

int run_forget(struct tool *tool, int argc, char **argv) { return order_about(tool, argc, argv, KV_OP_FORGET, 1); }

/* Asks one node to become the primary. */
static int order_to_lead(struct tool *tool, int argc, char **argv, enum kv_op op)
{
    static const struct option longs[] = {{"force", no_argument, NULL, 'f'}, ARGS_COMMON};
    struct args args;
    const struct kv_request request = {.op = op, .options = read_options(&args, tool, argc, argv, longs)};
    args_expect(&args, 0, 0);
    expect_one_node(&args);
    return shard_order(tool, &request);
}

int run_promote(struct tool *tool, int argc, char **argv) { return order_to_lead(tool, argc, argv, KV_OP_PROMOTE); }

int run_release(struct tool *tool, int argc, char **argv) { return order_to_lead(tool, argc, argv, KV_OP_UNMONITOR); }
