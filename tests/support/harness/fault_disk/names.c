/*
 * Records the creation, removal and renaming of files in order.
 *
 * `names` has one line for each change: state, kind, id, path and, for a rename or a link, the new
 * path, separated by tabs. The state is `?` until the change has succeeded (`+`) or failed (`-`). If
 * the process is killed in between, the next one finds out the result.
 * Kinds: `c` a file is created, `m` a directory is made, `u` a file is removed, `d` a directory is removed, `r` rename, `l` link.
 */
#include "fault_disk.h"

#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

/* Held during a change of a name. */
pthread_mutex_t names_lock = PTHREAD_MUTEX_INITIALIZER;

static int names;
/* Offset of the line for the current change. */
static off_t begun;
/* Files whose last name was removed since the last sync of a directory. */
static uint64_t *removed;
static size_t removed_count, removed_room;

/* Writes the path relative to the root, with links and dots resolved. Returns false if it is not
 * below the root. */
bool path_below_root(int dir, const char *path, char *relative)
{
    char parent[PATH_MAX], full[PATH_MAX], link[64];
    size_t length = strlen(path);
    while (length > 1 && path[length - 1] == '/')
        length--;
    if (length == 0 || length >= sizeof parent)
        return false;
    memcpy(parent, path, length);
    parent[length] = 0;
    char *slash = strrchr(parent, '/');
    const char *name = slash == nullptr ? parent : slash + 1;
    char last[NAME_MAX + 1];
    if (strlen(name) > NAME_MAX)
        return false;
    strcpy(last, name);
    if (slash == nullptr)
        strcpy(parent, ".");
    else
        slash[slash == parent ? 1 : 0] = 0;
    int fd = raw_open(dir, parent, O_PATH | O_DIRECTORY, 0);
    if (fd < 0)
        return false;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t got = readlink(link, full, sizeof full - 1);
    raw_close(fd);
    if (got < 0)
        return false;
    full[got] = 0;
    size_t above = strlen(root);
    if (strncmp(full, root, above) != 0 || (full[above] != 0 && full[above] != '/'))
        return false;
    const char *inside = full[above] == '/' ? full + above + 1 : "";
    return snprintf(relative, PATH_MAX, "%s%s%s", inside, *inside ? "/" : "", last) < PATH_MAX;
}

static off_t names_end(void)
{
    struct stat found;
    if (fstat(names, &found) != 0)
        fatal("cannot examine", "names");
    return found.st_size;
}

/* The caller must hold `names_lock` until `end_name_change`. */
void begin_name_change(char kind, uint64_t id, const char *path, const char *target)
{
    char line[2 * PATH_MAX + 64];
    int length = snprintf(line, sizeof line, "?\t%c\t%ju\t%s\t%s\n", kind, (uintmax_t)id, path, target);
    begun = names_end();
    if (syscall(SYS_pwrite64, names, line, (size_t)length, begun) != length)
        fatal("cannot write", "names");
}

void end_name_change(bool done)
{
    if (syscall(SYS_pwrite64, names, done ? "+" : "-", (size_t)1, begun) != 1)
        fatal("cannot write", "names");
}

/* The synced contents of a file are needed until its removal is durable. */
void forget_medium(uint64_t id)
{
    if (removed_count == removed_room) {
        removed_room = removed_room * 2 + 64;
        removed = realloc(removed, removed_room * sizeof *removed);
        if (removed == nullptr)
            fatal("no memory for", "removed files");
    }
    removed[removed_count++] = id;
}

/* Called after a successful sync of a directory. It makes all earlier changes durable, because file
 * systems journal them in order. */
void names_are_durable(void)
{
    pthread_mutex_lock(&names_lock);
    __atomic_store_n(&control->names_synced, (uint64_t)names_end(), __ATOMIC_RELAXED);
    while (removed_count > 0) {
        uint64_t id = removed[--removed_count];
        char name[64];
        snprintf(name, sizeof name, "files/%ju", (uintmax_t)id);
        syscall(SYS_unlinkat, state_dir, name, 0);
        snprintf(name, sizeof name, "marks/%ju", (uintmax_t)id);
        syscall(SYS_unlinkat, state_dir, name, 0);
    }
    pthread_mutex_unlock(&names_lock);
}

/* If a process was killed during a change, checks whether the change was made. */
static void settle_last_change(void)
{
    off_t end = names_end();
    char text[2 * PATH_MAX + 64];
    off_t from = end > (off_t)sizeof text - 1 ? end - (off_t)sizeof text + 1 : 0;
    ssize_t length = pread(names, text, sizeof text - 1, from);
    if (length < 0)
        fatal("cannot read", "names");
    text[length] = 0;
    char *whole = strrchr(text, '\n');
    off_t kept = whole == nullptr ? from : from + (whole - text) + 1;
    if (kept != end) {
        /* An incomplete line: the change had not started yet. */
        if (syscall(SYS_ftruncate, names, kept) != 0)
            fatal("cannot cut", "names");
        return;
    }
    if (whole == nullptr)
        return;
    *whole = 0;
    char *line = strrchr(text, '\n');
    line = line == nullptr ? text : line + 1;
    if (line[0] != '?')
        return;
    begun = from + (line - text);
    char kind = line[2];
    char *next = line + 4;
    uint64_t id = strtoull(next, &next, 10);
    char *path = next + 1;
    char *target = strchr(path, '\t');
    *target++ = 0;
    char full[2 * PATH_MAX];
    snprintf(full, sizeof full, "%s/%s", root, kind == 'l' ? target : path);
    struct stat found;
    bool exists = lstat(full, &found) == 0;
    if (kind == 'c' && exists)
        bind_inode(found.st_ino, id);
    end_name_change(strchr("cml", kind) != nullptr ? exists : !exists);
}

static bool importing;

static int meet(const char *path, const struct stat *found, int type, struct FTW *position)
{
    (void)position;
    if (strcmp(path, root) == 0)
        return 0;
    if (type == FTW_F && S_ISREG(found->st_mode) && found->st_nlink > 0)
        control->used_bytes += (int64_t)found->st_blocks * 512 / (int64_t)found->st_nlink;
    if (!importing)
        return 0;
    const char *relative = path + strlen(root) + 1;
    if (type == FTW_D) {
        begin_name_change('m', 0, relative, "");
    } else {
        int fd = raw_open(AT_FDCWD, path, O_RDONLY, 0);
        /* All hard links of a file have its id. */
        struct file *linked = find_file(fd);
        uint64_t id = linked != nullptr ? linked->id : ++control->next_id;
        begin_name_change('c', id, relative, "");
        bind_inode(found->st_ino, id);
        char name[64];
        snprintf(name, sizeof name, "files/%ju", (uintmax_t)id);
        raw_close(raw_open(state_dir, name, O_WRONLY | O_CREAT, 0600));
        struct file *file = fd < 0 ? nullptr : register_file(fd, relative, id);
        if (file == nullptr)
            fatal("only files and directories can be followed, not", path);
        /* Written zeros may be stored as unwritten extents. A fully allocated file has no holes. */
        off_t hole = (off_t)found->st_blocks * 512 >= found->st_size ? found->st_size : 0;
        mark_pages(file, 0, hole, WRITTEN);
        for (off_t data; (data = lseek(fd, hole, SEEK_DATA)) >= 0;) {
            hole = lseek(fd, data, SEEK_HOLE);
            mark_pages(file, data, hole, WRITTEN);
        }
        copy_to_medium(file, fd);
        raw_close(fd);
    }
    end_name_change(true);
    return 0;
}

/* Loads the state of an earlier process. With a new state directory, all existing data counts as
 * durable. */
void load_state(void)
{
    mkdirat(state_dir, "inodes", 0700);
    names = raw_open(state_dir, "names", O_RDWR, 0);
    importing = names < 0;
    if (importing) {
        syscall(SYS_mkdirat, state_dir, "files", 0700);
        syscall(SYS_mkdirat, state_dir, "marks", 0700);
        names = raw_open(state_dir, "names.new", O_RDWR | O_CREAT | O_TRUNC, 0600);
        if (names < 0)
            fatal("cannot make", "names");
    } else {
        settle_last_change();
    }
    control->used_bytes = 0;
    if (nftw(root, meet, 32, FTW_PHYS) != 0)
        fatal("cannot list", root);
    if (importing) {
        control->names_synced = (uint64_t)names_end();
        syscall(SYS_renameat2, state_dir, "names.new", state_dir, "names", 0);
    }
}
