/* A one-line progress indicator on stderr. Prints nothing if stderr is not a terminal. */
#ifndef KV_TEXT_PROGRESS_H
#define KV_TEXT_PROGRESS_H

#include <stdint.h>

struct progress {
    const char *label; /* static name of the operation, such as "import" */
    bool enabled;      /* stderr is a terminal and quiet mode is off */
    bool shown;        /* the line is currently displayed */
    uint64_t started_ns;
    uint64_t shown_ns;
};

void progress_begin(struct progress *progress, const char *label, bool quiet);

/* Updates the line, at most a few times per second, so it is cheap to call often. Shows a bar and the remaining time,
 * or the transfer rate if total_bytes is 0 (unknown). */
void progress_show(struct progress *progress, uint64_t items, uint64_t bytes, uint64_t total_bytes);

/* Shows only the bar, for work whose units are meaningless to the user. */
void progress_show_bar(struct progress *progress, uint64_t done, uint64_t total);

/* Erases the line. Call this before printing a message, and when the operation ends. */
void progress_clear(struct progress *progress);

/* A formatted size, such as "512 B" or "1.4 MiB". */
struct size_text {
    char text[16];
};
struct size_text progress_size(uint64_t bytes);

#endif
