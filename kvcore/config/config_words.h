/* Reads a configuration file of `word = value` lines, with lists in braces and perhaps one kind of section, and hands
 * each value to the daemon that it is for. Not for two threads at once. */
#ifndef KV_CONFIG_CONFIG_WORDS_H
#define KV_CONFIG_CONFIG_WORDS_H

#include "kvcore/base/errmsg.h"
#include "kvcore/base/log.h"

#include <stdbool.h>
#include <stddef.h>

enum { CONFIG_WORDS_MAX = 64 };

struct config_word {
    const char *word;
    bool is_list;
    bool in_section;
};

/* What to say to a person who writes a word that is not known where it stands. */
struct config_hint {
    const char *word, *text;
};

struct config_syntax {
    const char *manual;                         /* "kvcored.conf(5)" */
    struct config_word words[CONFIG_WORDS_MAX]; /* in the order in which their values are taken */
    size_t word_count;
    const char *section;             /* the word that begins `WORD TITLE { ... }`; NULL: there are no sections */
    const struct config_hint *hints; /* the last one has no word; may be NULL */
    /* Takes one value. Sections come last, each as the word `section` with its title and then its own values. Negative
     * with a sentence in `errmsg`. */
    int (*take)(void *context, const char *word, const char *text, struct errmsg *errmsg);
};

/* Stops at the first fault. Negative with a sentence in `errmsg`, which names file and line. */
int config_words_read(const struct config_syntax *syntax, const char *path, void *context, struct errmsg *errmsg);

/* Values that every daemon has. Each returns 0, or -EINVAL with a sentence in `errmsg` that names the setting
 * `what`. */
int config_words_text(char *into, size_t into_bytes, const char *what, const char *text, struct errmsg *errmsg);
int config_words_path(char *into, size_t into_bytes, const char *what, const char *text, struct errmsg *errmsg);
int config_words_log_level(enum log_level *into, const char *text, struct errmsg *errmsg);

#endif
