/* Replacements for glibc functions that change files. Each uses system calls directly, so that
 * none of them calls another replacement. */
#include "fault_disk.h"

#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/statfs.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

struct control *control;
int state_dir = -1;
char root[PATH_MAX];

[[noreturn]] void fatal(const char *what, const char *path)
{
    char text[PATH_MAX + 256];
    int length = snprintf(text, sizeof text, "fault_disk: %s %s (errno %d)\n", what, path, errno);
    syscall(SYS_write, 2, text, (size_t)length);
    abort();
}

int raw_open(int dir, const char *path, int flags, mode_t mode)
{
    return (int)syscall(SYS_openat, dir, path, flags | O_CLOEXEC, mode);
}

int raw_close(int fd)
{
    return (int)syscall(SYS_close, fd);
}

__attribute__((constructor)) static void begin(void)
{
    const char *place = getenv("FAULT_DISK_ROOT");
    const char *state = getenv("FAULT_DISK_STATE");
    if (place == nullptr || state == nullptr)
        return;
    if (realpath(place, root) == nullptr)
        fatal("there is no directory", place);
    state_dir = raw_open(AT_FDCWD, state, O_RDONLY | O_DIRECTORY, 0);
    if (state_dir < 0)
        fatal("there is no directory", state);
    int fd = raw_open(state_dir, "control", O_RDWR | O_CREAT, 0600);
    if (fd < 0 || syscall(SYS_ftruncate, fd, (off_t)sizeof *control) != 0)
        fatal("cannot make", "control");
    control = mmap(nullptr, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (control == MAP_FAILED)
        fatal("cannot map", "control");
    raw_close(fd);
    load_state();
}

/* Sleeps until the delay is over or its rule is removed. The caller must hold no lock. */
static void delay_call(uint64_t delay_ms, const uint64_t *removals, uint64_t removals_before)
{
    while (delay_ms > 0 && __atomic_load_n(removals, __ATOMIC_ACQUIRE) == removals_before) {
        uint64_t step_ms = delay_ms < HEAL_POLL_INTERVAL_MS ? delay_ms : HEAL_POLL_INTERVAL_MS;
        nanosleep(&(struct timespec){.tv_nsec = (long)step_ms * 1000000}, nullptr);
        delay_ms -= step_ms;
    }
}

/* Applies the fault rules to a call. Returns 0 or its errno. Reduces `length` for a short write. */
static int injected(enum operation operation, int fd, int64_t *length)
{
    char link[64], path[PATH_MAX] = "";
    for (struct rule *rule = control->rules; rule < control->rules + RULE_COUNT; rule++) {
        const uint64_t *removals = &control->removals[rule - control->rules];
        uint64_t removals_before = __atomic_load_n(removals, __ATOMIC_ACQUIRE);
        uint32_t kind = __atomic_load_n(&rule->operation, __ATOMIC_ACQUIRE);
        if (kind != operation && !(kind == SHORT_WRITE && operation == WRITE))
            continue;
        if (path[0] == 0) {
            snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
            ssize_t got = readlink(link, path, sizeof path - 1);
            path[got < 0 ? 0 : got] = 0;
        }
        if (strstr(path, rule->path) == nullptr)
            continue;
        uint64_t seen = __atomic_fetch_add(&rule->seen, 1, __ATOMIC_RELAXED);
        if (seen < rule->skipped || seen - rule->skipped >= rule->times)
            continue;
        /* During the delay, another fault may replace the rule. */
        int error = (int)rule->error;
        delay_call(rule->delay_ms, removals, removals_before);
        if (kind == SHORT_WRITE && *length > 1)
            *length /= 2;
        if (error != 0)
            return error;
    }
    return 0;
}

/* ---- contents ---- */

/* `offset` is -1 for a write at the current position. */
static ssize_t write_file(int fd, const struct iovec *parts, int count, off_t offset)
{
    struct file *file = find_file(fd);
    if (file == nullptr)
        return offset < 0 ? syscall(SYS_writev, fd, parts, count)
                          : syscall(SYS_pwritev, fd, parts, count, offset, 0);
    /* A short write uses only the first part, so skip empty parts. */
    for (; count > 1 && parts->iov_len == 0; count--)
        parts++;
    int64_t length = 0;
    for (int part = 0; part < count; part++)
        length += (int64_t)parts[part].iov_len;
    __atomic_fetch_add(&control->writes, 1, __ATOMIC_RELAXED);
    int64_t allowed = length;
    int error = injected(WRITE, fd, &allowed);
    if (error != 0) {
        errno = error;
        return -1;
    }
    pthread_mutex_lock(&file->lock);
    off_t at = offset;
    if (at < 0) {
        bool appends = fcntl(fd, F_GETFL) & O_APPEND;
        struct stat found;
        at = appends && fstat(fd, &found) == 0 ? found.st_size : lseek(fd, 0, SEEK_CUR);
    }
    int64_t room = writable_bytes(fd, at, allowed);
    ssize_t done = 0;
    if (room == 0 && length > 0) {
        errno = control->is_quota ? EDQUOT : ENOSPC;
        done = -1;
    } else {
        /* Mark the pages before the write, because the process may be killed during it. */
        mark_pages(file, at, at + room, WRITTEN);
        struct iovec first = {parts[0].iov_base, parts[0].iov_len};
        bool whole = room == length;
        if (!whole && first.iov_len > (size_t)room)
            first.iov_len = (size_t)room;
        const struct iovec *taken = whole ? parts : &first;
        int taken_count = whole ? count : 1;
        done = offset < 0 ? syscall(SYS_writev, fd, taken, taken_count)
                          : syscall(SYS_pwritev, fd, taken, taken_count, offset, 0);
        int kept = errno;
        count_bytes(file, fd);
        errno = kept;
    }
    pthread_mutex_unlock(&file->lock);
    return done;
}

ssize_t write(int fd, const void *bytes, size_t length)
{
    struct iovec part = {(void *)bytes, length};
    return write_file(fd, &part, 1, -1);
}

ssize_t writev(int fd, const struct iovec *parts, int count)
{
    return write_file(fd, parts, count, -1);
}

/* The store reads its segments with this call. This library uses `pread`. */
ssize_t pread64(int fd, void *bytes, size_t length, off_t offset)
{
    int error = control == nullptr ? 0 : injected(READ, fd, &(int64_t){0});
    if (error == 0)
        return syscall(SYS_pread64, fd, bytes, length, offset);
    errno = error;
    return -1;
}

ssize_t pwrite64(int fd, const void *bytes, size_t length, off_t offset)
{
    struct iovec part = {(void *)bytes, length};
    return write_file(fd, &part, 1, offset);
}

ssize_t pwrite(int fd, const void *bytes, size_t length, off_t offset)
{
    return pwrite64(fd, bytes, length, offset);
}

ssize_t pwritev64(int fd, const struct iovec *parts, int count, off_t offset)
{
    return write_file(fd, parts, count, offset);
}

ssize_t pwritev(int fd, const struct iovec *parts, int count, off_t offset)
{
    return write_file(fd, parts, count, offset);
}

/* Copies inside the kernel fail as if unsupported, so that callers read and write instead. */
ssize_t copy_file_range(int in, off64_t *from, int out, off64_t *to, size_t length, unsigned int flags)
{
    if (find_file(out) == nullptr)
        return syscall(SYS_copy_file_range, in, from, out, to, length, flags);
    errno = ENOSYS;
    return -1;
}

ssize_t sendfile64(int out, int in, off64_t *from, size_t length)
{
    if (find_file(out) == nullptr)
        return syscall(SYS_sendfile, out, in, from, length);
    errno = ENOSYS;
    return -1;
}

static int resize(int fd, off_t length)
{
    struct file *file = find_file(fd);
    if (file == nullptr)
        return (int)syscall(SYS_ftruncate, fd, length);
    pthread_mutex_lock(&file->lock);
    struct stat before;
    fstat(fd, &before);
    mark_freed(file, length, (before.st_size + PAGE_BYTES - 1) / PAGE_BYTES * PAGE_BYTES);
    int done = (int)syscall(SYS_ftruncate, fd, length);
    int kept = errno;
    count_bytes(file, fd);
    errno = kept;
    pthread_mutex_unlock(&file->lock);
    return done;
}

int ftruncate64(int fd, off_t length)
{
    return resize(fd, length);
}

int ftruncate(int fd, off_t length)
{
    return resize(fd, length);
}

int fallocate64(int fd, int mode, off_t offset, off_t length)
{
    struct file *file = find_file(fd);
    if (file == nullptr)
        return (int)syscall(SYS_fallocate, fd, mode, offset, length);
    pthread_mutex_lock(&file->lock);
    int done = -1;
    bool frees = mode & FALLOC_FL_PUNCH_HOLE;
    if (frees || writable_bytes(fd, offset, length) == length) {
        if (frees)
            mark_freed(file, offset, offset + length);
        else
            mark_pages(file, offset, offset + length, WRITTEN);
        done = (int)syscall(SYS_fallocate, fd, mode, offset, length);
        int kept = errno;
        count_bytes(file, fd);
        errno = kept;
    } else {
        errno = control->is_quota ? EDQUOT : ENOSPC;
    }
    pthread_mutex_unlock(&file->lock);
    return done;
}

int posix_fallocate64(int fd, off_t offset, off_t length)
{
    return fallocate64(fd, 0, offset, length) == 0 ? 0 : errno;
}

int fallocate(int fd, int mode, off_t offset, off_t length)
{
    return fallocate64(fd, mode, offset, length);
}

int posix_fallocate(int fd, off_t offset, off_t length)
{
    return posix_fallocate64(fd, offset, length);
}

static int sync_file(int fd)
{
    struct file *file = find_file(fd);
    if (file == nullptr)
        return (int)syscall(SYS_fsync, fd);
    __atomic_fetch_add(&control->syncs, 1, __ATOMIC_RELAXED);
    int64_t none = 0;
    int error = injected(SYNC, fd, &none);
    struct stat found;
    if (fstat(fd, &found) == 0 && S_ISDIR(found.st_mode)) {
        if (error == 0)
            names_are_durable();
    } else {
        pthread_mutex_lock(&file->lock);
        if (error == 0)
            copy_to_medium(file, fd);
        else
            lose_pages(file);
        pthread_mutex_unlock(&file->lock);
    }
    errno = error;
    return error == 0 ? 0 : -1;
}

int fsync(int fd)
{
    return sync_file(fd);
}

int fdatasync(int fd)
{
    return sync_file(fd);
}

/* ---- names ---- */

static int open_file(int dir, const char *name, int flags, mode_t mode)
{
    char path[PATH_MAX];
    if (control == nullptr || (flags & O_PATH) || !path_below_root(dir, name, path))
        return raw_open(dir, name, flags, mode);
    bool nameless = (flags & O_TMPFILE) == O_TMPFILE;
    if (nameless || !(flags & O_CREAT)) {
        /* Otherwise `remove_if_gone` could miss this descriptor, and free its file. */
        pthread_mutex_lock(&names_lock);
        int fd = raw_open(dir, name, flags & ~O_TRUNC, mode);
        if (fd >= 0)
            register_file(fd, nameless ? nullptr : path, 0);
        pthread_mutex_unlock(&names_lock);
        if (fd >= 0 && (flags & O_TRUNC))
            resize(fd, 0);
        return fd;
    }
    pthread_mutex_lock(&names_lock);
    struct stat found;
    bool missing = fstatat(dir, name, &found, AT_SYMLINK_NOFOLLOW) != 0 && errno == ENOENT;
    uint64_t id = 0;
    if (missing) {
        id = __atomic_add_fetch(&control->next_id, 1, __ATOMIC_RELAXED);
        char medium[64];
        snprintf(medium, sizeof medium, "files/%ju", (uintmax_t)id);
        raw_close(raw_open(state_dir, medium, O_WRONLY | O_CREAT, 0600));
        begin_name_change('c', id, path, "");
    }
    int fd = raw_open(dir, name, flags & ~O_TRUNC, mode);
    int kept = errno;
    if (missing) {
        if (fd >= 0 && fstat(fd, &found) == 0)
            bind_inode(found.st_ino, id);
        end_name_change(fd >= 0);
    }
    if (fd >= 0)
        register_file(fd, path, id);
    pthread_mutex_unlock(&names_lock);
    if (fd >= 0 && !missing && (flags & O_TRUNC))
        resize(fd, 0);
    errno = kept;
    return fd;
}

#define MODE_OF(flags, mode)                             \
    mode_t mode = 0;                                     \
    if ((flags) & (O_CREAT | __O_TMPFILE)) {             \
        va_list rest;                                    \
        va_start(rest, flags);                           \
        mode = va_arg(rest, mode_t);                     \
        va_end(rest);                                    \
    }

int open64(const char *path, int flags, ...)
{
    MODE_OF(flags, mode)
    return open_file(AT_FDCWD, path, flags, mode);
}

int openat64(int dir, const char *path, int flags, ...)
{
    MODE_OF(flags, mode)
    return open_file(dir, path, flags, mode);
}

int open(const char *path, int flags, ...)
{
    MODE_OF(flags, mode)
    return open_file(AT_FDCWD, path, flags, mode);
}

int openat(int dir, const char *path, int flags, ...)
{
    MODE_OF(flags, mode)
    return open_file(dir, path, flags, mode);
}

/* Closing matters only for files without a name, whose space is freed. */
int close(int fd)
{
    struct stat found;
    struct file *file = find_file(fd);
    if (file == nullptr || fstat(fd, &found) != 0 || found.st_nlink != 0)
        return raw_close(fd);
    pthread_mutex_lock(&names_lock);
    int done = raw_close(fd);
    remove_if_gone(found.st_ino, 0);
    pthread_mutex_unlock(&names_lock);
    return done;
}

/* The id of a file whose last name is about to be removed; 0 for other files. */
static uint64_t last_name(int dir, const char *name, struct stat *found)
{
    memset(found, 0, sizeof *found);
    if (fstatat(dir, name, found, AT_SYMLINK_NOFOLLOW) != 0 || !S_ISREG(found->st_mode) || found->st_nlink != 1)
        return 0;
    return id_of_inode(found->st_ino, name);
}

static void name_is_gone(uint64_t id, const struct stat *found)
{
    if (id != 0)
        forget_medium(id);
    if (id != 0 || S_ISDIR(found->st_mode))
        remove_if_gone(found->st_ino, id != 0 ? (int64_t)found->st_blocks * 512 : 0);
}

int unlinkat(int dir, const char *name, int flags)
{
    char path[PATH_MAX];
    if (control == nullptr || !path_below_root(dir, name, path))
        return (int)syscall(SYS_unlinkat, dir, name, flags);
    pthread_mutex_lock(&names_lock);
    struct stat found;
    uint64_t id = last_name(dir, name, &found);
    begin_name_change(flags & AT_REMOVEDIR ? 'd' : 'u', id, path, "");
    int done = (int)syscall(SYS_unlinkat, dir, name, flags);
    int kept = errno;
    end_name_change(done == 0);
    if (done == 0)
        name_is_gone(id, &found);
    pthread_mutex_unlock(&names_lock);
    errno = kept;
    return done;
}

int unlink(const char *path)
{
    return unlinkat(AT_FDCWD, path, 0);
}

int rmdir(const char *path)
{
    return unlinkat(AT_FDCWD, path, AT_REMOVEDIR);
}

int mkdirat(int dir, const char *name, mode_t mode)
{
    char path[PATH_MAX];
    if (control == nullptr || !path_below_root(dir, name, path))
        return (int)syscall(SYS_mkdirat, dir, name, mode);
    pthread_mutex_lock(&names_lock);
    struct stat found;
    int done = -1;
    if (fstatat(dir, name, &found, AT_SYMLINK_NOFOLLOW) == 0) {
        errno = EEXIST;
    } else {
        begin_name_change('m', 0, path, "");
        done = (int)syscall(SYS_mkdirat, dir, name, mode);
        int kept = errno;
        end_name_change(done == 0);
        errno = kept;
    }
    pthread_mutex_unlock(&names_lock);
    return done;
}

int mkdir(const char *path, mode_t mode)
{
    return mkdirat(AT_FDCWD, path, mode);
}

int renameat2(int old_dir, const char *old, int new_dir, const char *new, unsigned int flags)
{
    char from[PATH_MAX], to[PATH_MAX];
    bool leaves = control != nullptr && path_below_root(old_dir, old, from);
    bool comes = control != nullptr && path_below_root(new_dir, new, to);
    if (!leaves && !comes)
        return (int)syscall(SYS_renameat2, old_dir, old, new_dir, new, flags);
    if (leaves != comes || (flags & ~(unsigned int)RENAME_NOREPLACE))
        fatal("cannot follow the rename of", old);
    pthread_mutex_lock(&names_lock);
    struct stat found;
    uint64_t replaced = last_name(new_dir, new, &found);
    begin_name_change('r', 0, from, to);
    int done = (int)syscall(SYS_renameat2, old_dir, old, new_dir, new, flags);
    int kept = errno;
    end_name_change(done == 0);
    if (done == 0)
        name_is_gone(replaced, &found);
    pthread_mutex_unlock(&names_lock);
    errno = kept;
    return done;
}

int renameat(int old_dir, const char *old, int new_dir, const char *new)
{
    return renameat2(old_dir, old, new_dir, new, 0);
}

int rename(const char *old, const char *new)
{
    return renameat2(AT_FDCWD, old, AT_FDCWD, new, 0);
}

int linkat(int old_dir, const char *old, int new_dir, const char *new, int flags)
{
    char from[PATH_MAX], to[PATH_MAX];
    bool comes = control != nullptr && path_below_root(new_dir, new, to);
    /* Like an SMB share. */
    if (getenv("FAULT_DISK_NO_HARD_LINKS") != nullptr) {
        errno = EIO;
        return -1;
    }
    if (!comes)
        return (int)syscall(SYS_linkat, old_dir, old, new_dir, new, flags);
    if (!path_below_root(old_dir, old, from))
        fatal("cannot follow the link to", old);
    pthread_mutex_lock(&names_lock);
    begin_name_change('l', 0, from, to);
    int done = (int)syscall(SYS_linkat, old_dir, old, new_dir, new, flags);
    int kept = errno;
    end_name_change(done == 0);
    pthread_mutex_unlock(&names_lock);
    errno = kept;
    return done;
}

int link(const char *old, const char *new)
{
    return linkat(AT_FDCWD, old, AT_FDCWD, new, 0);
}

/* ---- free space ---- */

static void bound_space(struct statvfs *space)
{
    int64_t free = free_bytes();
    if (free == INT64_MAX || control->is_quota)
        return;
    space->f_blocks = (fsblkcnt_t)control->capacity_bytes / space->f_frsize;
    space->f_bfree = space->f_bavail = (fsblkcnt_t)free / space->f_frsize;
}

static int space_of(int fd, struct statvfs *space)
{
    struct statfs found;
    if (fstatfs(fd, &found) != 0)
        return -1;
    *space = (struct statvfs){
        .f_bsize = (unsigned long)found.f_bsize,
        .f_frsize = (unsigned long)(found.f_frsize != 0 ? found.f_frsize : found.f_bsize),
        .f_blocks = found.f_blocks,
        .f_bfree = found.f_bfree,
        .f_bavail = found.f_bavail,
        .f_files = found.f_files,
        .f_ffree = found.f_ffree,
        .f_favail = found.f_ffree,
        .f_namemax = (unsigned long)found.f_namelen,
    };
    char link[64], path[PATH_MAX];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t got = readlink(link, path, sizeof path - 1);
    size_t above = strlen(root);
    if (control != nullptr && got >= (ssize_t)above && memcmp(path, root, above) == 0)
        bound_space(space);
    return 0;
}

int fstatvfs64(int fd, struct statvfs64 *space)
{
    return space_of(fd, (struct statvfs *)space);
}

int statvfs64(const char *path, struct statvfs64 *space)
{
    int fd = raw_open(AT_FDCWD, path, O_PATH, 0);
    if (fd < 0)
        return -1;
    int done = space_of(fd, (struct statvfs *)space);
    raw_close(fd);
    return done;
}

int fstatvfs(int fd, struct statvfs *space)
{
    return space_of(fd, space);
}

int statvfs(const char *path, struct statvfs *space)
{
    return statvfs64(path, (struct statvfs64 *)space);
}
