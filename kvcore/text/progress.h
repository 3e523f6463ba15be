/* Shows the progress of long work on one line of stderr, which is rewritten again and again. Shows nothing if stderr is
 * not a terminal. */
#ifndef KV_TEXT_PROGRESS_H
#define KV_TEXT_PROGRESS_H

#include <stdbool.h>
#include <stdint.h>

struct progress {
    const char *what; /* name of the work: "import"; static */
    bool wanted;      /* stderr is a terminal, and the user did not ask for quiet */
    bool shown;       /* the line is on the terminal now */
    uint64_t started_ns;
    uint64_t shown_ns;
};

void progress_begin(struct progress *progress, const char *what, bool quiet);

/* Updates the line. Cheap to call often: it writes a few times a second. With total_bytes it shows a bar and the time
 * left; with 0 (unknown) it shows rates. */
void progress_show(struct progress *progress, uint64_t items, uint64_t bytes, uint64_t total_bytes);

/* Shows only the bar: for work whose parts mean nothing to the user. */
void progress_show_part(struct progress *progress, uint64_t done, uint64_t total);

/* Removes the line: call it before printing a message, and at the end. */
void progress_clear(struct progress *progress);

/* "512 B", "1.4 MiB" */
struct size_text {
    char text[16];
};
struct size_text progress_size(uint64_t bytes);

#endif
