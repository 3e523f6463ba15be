#include "kvcore/config/tilde.h"

#include <errno.h>
#include <stdlib.h>

int tilde_check(const char *path, struct errmsg *errmsg)
{
    const char *home = getenv("HOME");
    if (path[0] != '~' || (path[1] && path[1] != '/'))
        return 0;
    return errmsg_set(errmsg, -EINVAL, "'%.256s': only a shell expands ~: write %s%.256s, or ./%.256s for a literal ~",
                      path, home && home[0] == '/' ? home : "/home/NAME", path + 1, path);
}
