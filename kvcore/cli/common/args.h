/* Parses a command's arguments. Options may come before or after the words; `--` ends the options; "-5" is a word.
 * Every command knows -h, --help and --json. A mistake ends the program with a message and EXIT_USAGE. */
#ifndef KV_CLI_COMMON_ARGS_H
#define KV_CLI_COMMON_ARGS_H

#include "kvcore/cli/common/tool.h"

#include <getopt.h>

enum { ARGS_END = -1 };

/* The last rows of every table of long options. */
#define ARGS_COMMON                                                                                                    \
    {"json", no_argument, NULL, ARGS_JSON}, {"help", no_argument, NULL, 'h'}, { 0 }
enum { ARGS_JSON = 1000 };

struct args {
    struct tool *tool;
    int argc;
    char **argv;
    char shorts[32];
    const struct option *longs;
    char **words; /* valid after ARGS_END: the arguments that are not options */
    int count;
    int plain; /* index of the first word behind `--` */
};

/* `shorts`: as for getopt(3), may be ""; `longs` must end with ARGS_COMMON. */
void args_begin(struct args *args, struct tool *tool, int argc, char **argv, const char *shorts,
                const struct option *longs);

/* The next option (its value is in optarg), or ARGS_END. */
int args_next(struct args *args);

/* Does everything for a command without options of its own. Ends the program unless there are `min` to `max` words. */
void args_words(struct args *args, struct tool *tool, int argc, char **argv, int min, int max);

/* Ends the program unless there are `min` to `max` words (max -1: any number). */
void args_expect(const struct args *args, int min, int max);

/* The value in word `at`. NULL: read it from standard input, because the word is missing, or is "-" without a `--`
 * before it. */
const char *args_value(const struct args *args, int at);

/* Parse a number or a duration from a word or optarg. An invalid one ends the program. */
int64_t args_integer(const struct args *args, const char *what, const char *text, int64_t min, int64_t max);
int64_t args_duration_ms(const struct args *args, const char *text);

void args_fail(const struct args *args, const char *format, ...) __attribute__((format(printf, 2, 3), noreturn));

/* Cuts the slashes off the end of a directory's key, in place; "/" becomes "", the root. */
char *args_directory(char *key);

void command_print_help(const struct command *command, FILE *out);

#endif
