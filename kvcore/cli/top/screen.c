#include "kvcore/cli/top/screen.h"

#include "kvcore/base/check.h"
#include "kvcore/cli/common/output.h"

#include <fcntl.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <unistd.h>

/* Alternate screen, hidden cursor, and no wrapping in case the terminal gives a character another width. */
#define ENTER "\033[?1049h\033[?25l\033[?7l"
#define LEAVE "\033[?7h\033[?25h\033[?1049l"

enum { KEY_CTRL_L = 12, SIZE_MAX_CELLS = 1000, PLAIN_WIDTH = 200 };

static const int signal_numbers[SCREEN_SIGNALS] = {SIGWINCH, SIGCONT, SIGTSTP, SIGINT, SIGTERM, SIGHUP, SIGQUIT};

static void send_text(struct bytes text)
{
    output_bytes(text);
    output_failed();
}

/* The terminal keeps generating signals for Ctrl-C and Ctrl-Z. In the background, tcsetattr stops the process. */
static void enter(const struct screen *screen)
{
    struct termios keys = screen->saved;
    keys.c_lflag &= ~(tcflag_t)(ICANON | ECHO);
    keys.c_cc[VMIN] = 1;
    keys.c_cc[VTIME] = 0;
    if (screen->tty >= 0)
        tcsetattr(screen->tty, TCSANOW, &keys);
    send_text(bytes_of(ENTER));
}

static void leave(const struct screen *screen)
{
    send_text(bytes_of(LEAVE));
    if (screen->tty >= 0)
        tcsetattr(screen->tty, TCSANOW, &screen->saved);
}

static void on_signal(uv_signal_t *handle, int number)
{
    struct screen *screen = handle->data;
    if (number != SIGWINCH && number != SIGCONT) { /* take the default action with the terminal restored */
        leave(screen);
        uv_signal_stop(handle);
        raise(number);
        uv_signal_start(handle, on_signal, number);
    }
    if (number != SIGWINCH)
        enter(screen);
    screen_print(screen, SCREEN_REDRAW);
}

static void on_keys(uv_poll_t *handle, int status, int events)
{
    (void)events;
    struct screen *screen = handle->data;
    char keys[64];
    ssize_t len = status < 0 ? 0 : read(screen->tty, keys, sizeof keys);
    if (len < 0 && (errno == EAGAIN || errno == EINTR))
        return;
    if (len <= 0 || memchr(keys, 'q', (size_t)len))
        screen->on_quit(screen);
    else if (memchr(keys, KEY_CTRL_L, (size_t)len))
        screen_print(screen, SCREEN_REDRAW);
}

bool screen_is_available(void)
{
    const char *term = getenv("TERM");
    return output_is_terminal() && term && term[0] && strcmp(term, "dumb") != 0;
}

void screen_open(struct screen *screen, uv_loop_t *loop)
{
    /* Not stdin, which shares its flags with stdout and with the shell, and must therefore stay blocking. */
    screen->tty = open("/dev/tty", O_RDWR | O_NONBLOCK | O_CLOEXEC);
    if (screen->tty >= 0 &&
        (tcgetattr(screen->tty, &screen->saved) < 0 || uv_poll_init(loop, &screen->keys, screen->tty) < 0)) {
        close(screen->tty);
        screen->tty = -1;
    }
    screen->keys.data = screen;
    if (screen->tty >= 0)
        uv_poll_start(&screen->keys, UV_READABLE, on_keys);
    for (int i = 0; i < SCREEN_SIGNALS; i++) {
        CHECK(uv_signal_init(loop, &screen->signals[i]) == 0);
        screen->signals[i].data = screen;
        uv_signal_start(&screen->signals[i], on_signal, signal_numbers[i]);
    }
    enter(screen);
}

void screen_close(struct screen *screen)
{
    leave(screen);
    for (int i = 0; i < SCREEN_SIGNALS; i++)
        uv_close((uv_handle_t *)&screen->signals[i], NULL);
    if (screen->tty < 0)
        return;
    uv_close((uv_handle_t *)&screen->keys, NULL);
    close(screen->tty);
}

static struct frame_size screen_size(void)
{
    struct winsize size;
    if (ioctl(STDOUT_FILENO, TIOCGWINSZ, &size) < 0 || !size.ws_col || !size.ws_row)
        return (struct frame_size){80, 24};
    return (struct frame_size){size.ws_col < SIZE_MAX_CELLS ? size.ws_col : SIZE_MAX_CELLS,
                               size.ws_row < SIZE_MAX_CELLS ? size.ws_row : SIZE_MAX_CELLS};
}

static void screen_draw(struct bytes lines)
{
    struct buf out = {0};
    int row = 1;
    for (const char *end; lines.len && (end = memchr(lines.data, '\n', lines.len)); row++) {
        size_t len = (size_t)(end - lines.data);
        CHECK(buf_printf(&out, "\033[%dH\033[K%.*s", row, (int)len, lines.data) == 0);
        lines = bytes_make(end + 1, lines.len - len - 1);
    }
    if (row <= screen_size().height)
        CHECK(buf_printf(&out, "\033[%dH\033[J", row) == 0);
    send_text(buf_bytes(&out));
    buf_close(&out);
}

void screen_print(const struct screen *screen, enum screen_mode mode)
{
    const char *no_color = getenv("NO_COLOR");
    bool is_plain = mode == SCREEN_PLAIN;
    struct buf lines = {0};
    if (screen->content)
        screen->render(screen->content, is_plain ? (struct frame_size){PLAIN_WIDTH, 0} : screen_size(),
                       !is_plain && !(no_color && no_color[0]), &lines);
    (mode == SCREEN_REDRAW ? screen_draw : output_bytes)(buf_bytes(&lines));
    buf_close(&lines);
}
