/* Takes over the terminal for a full-screen view, and restores it on exit, on a fatal signal and during Ctrl-Z. It uses
 * the few escape sequences that all current terminals share, because loading a terminfo library would slow down every
 * start of `kv`.
 */
#ifndef KV_CLI_TOP_SCREEN_H
#define KV_CLI_TOP_SCREEN_H

#include "kvcore/cli/top/frame.h"

#include <termios.h>
#include <uv.h>

enum { SCREEN_SIGNALS = 7 };

struct screen {
    void (*render)(const json_t *content, struct frame_size size, bool has_color, struct buf *out);
    json_t *content;                        /* what `render` shows, or NULL; belongs to the caller */
    void (*on_quit)(struct screen *screen); /* the user has pressed q, or the terminal is gone */
    /* The fields below are private. */
    int tty; /* the controlling terminal, for keys; -1 if there is none */
    struct termios saved;
    uv_poll_t keys;
    uv_signal_t signals[SCREEN_SIGNALS];
};

/* Returns whether stdout is a terminal that can show a full-screen view. */
bool screen_is_available(void);

/* The callbacks must be set. The struct must stay valid until the loop has run after screen_close. */
void screen_open(struct screen *screen, uv_loop_t *loop);
void screen_close(struct screen *screen);

enum screen_mode {
    SCREEN_REDRAW, /* replaces the contents of the open screen */
    SCREEN_KEEP,   /* prints the same frame after screen_close */
    SCREEN_PLAIN,  /* for output that is not a terminal */
};

void screen_print(const struct screen *screen, enum screen_mode mode);

#endif
