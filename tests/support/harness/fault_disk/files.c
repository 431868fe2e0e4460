/* Files: tracks the pages that differ from the medium, syncs them, and counts the used space. */
#include "fault_disk.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

#define BUCKETS 1024
#define COPIED_AT_ONCE (16 * PAGE_BYTES)

static struct file *buckets[BUCKETS];
static pthread_mutex_t table_lock = PTHREAD_MUTEX_INITIALIZER;
static dev_t device;

static int64_t allocated(const struct stat *found)
{
    return (int64_t)found->st_blocks * 512;
}

static struct file **slot(ino_t inode)
{
    struct file **at = &buckets[inode % BUCKETS];
    while (*at != nullptr && (*at)->inode != inode)
        at = &(*at)->next;
    return at;
}

/* The file of a descriptor; nullptr if it is not below the root. */
struct file *find_file(int fd)
{
    struct stat found;
    if (control == nullptr || fstat(fd, &found) != 0 || found.st_dev != device)
        return nullptr;
    pthread_mutex_lock(&table_lock);
    struct file *file = *slot(found.st_ino);
    pthread_mutex_unlock(&table_lock);
    return file;
}

uint64_t id_of_inode(ino_t inode, const char *path)
{
    char name[64], text[32];
    snprintf(name, sizeof name, "inodes/%ju", (uintmax_t)inode);
    ssize_t length = readlinkat(state_dir, name, text, sizeof text - 1);
    if (length < 0)
        fatal("a file was made behind this library", path);
    text[length] = 0;
    return strtoull(text, nullptr, 10);
}

void bind_inode(ino_t inode, uint64_t id)
{
    char name[64], text[32];
    snprintf(name, sizeof name, "inodes/%ju", (uintmax_t)inode);
    snprintf(text, sizeof text, "%ju", (uintmax_t)id);
    syscall(SYS_unlinkat, state_dir, name, 0);
    if (symlinkat(text, state_dir, name) != 0)
        fatal("cannot note the inode of", name);
}

static unsigned char *map_marks(uint64_t id)
{
    char name[64];
    snprintf(name, sizeof name, "marks/%ju", (uintmax_t)id);
    int fd = raw_open(state_dir, name, O_RDWR | O_CREAT, 0600);
    if (fd < 0 || syscall(SYS_ftruncate, fd, (off_t)MARK_COUNT) != 0)
        fatal("cannot make", name);
    void *marks = mmap(nullptr, MARK_COUNT, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (marks == MAP_FAILED)
        fatal("cannot map", name);
    raw_close(fd);
    return marks;
}

static void forget_file(struct file **at)
{
    struct file *file = *at;
    *at = file->next;
    if (file->marks != nullptr)
        munmap(file->marks, MARK_COUNT);
    free(file);
}

/* Starts to track an opened file. `path` is nullptr for a file without a name. `id` is 0 for an
 * existing file. */
struct file *register_file(int fd, const char *path, uint64_t id)
{
    struct stat found;
    if (fstat(fd, &found) != 0)
        fatal("cannot examine", path);
    bool regular = S_ISREG(found.st_mode);
    if (!regular && !S_ISDIR(found.st_mode))
        return nullptr;
    pthread_mutex_lock(&table_lock);
    device = found.st_dev;
    struct file **at = slot(found.st_ino);
    if (*at != nullptr && (id != 0 || path == nullptr))
        forget_file(at); /* A new file has reused an inode number. */
    if (*at == nullptr) {
        struct file *file = calloc(1, sizeof *file);
        if (file == nullptr)
            fatal("no memory for", path);
        file->inode = found.st_ino;
        pthread_mutex_init(&file->lock, nullptr);
        if (regular && path != nullptr) {
            file->id = id != 0 ? id : id_of_inode(found.st_ino, path);
            file->marks = map_marks(file->id);
        }
        /* Existing data was counted at the start of the process or when it was written. */
        file->bytes = regular ? allocated(&found) : 0;
        *at = file;
    }
    struct file *file = *at;
    pthread_mutex_unlock(&table_lock);
    return file;
}

static bool is_open(ino_t inode)
{
    DIR *all = opendir("/proc/self/fd");
    if (all == nullptr)
        fatal("cannot list", "/proc/self/fd");
    bool open = false;
    struct dirent *entry;
    while (!open && (entry = readdir(all)) != nullptr) {
        struct stat found;
        int fd = atoi(entry->d_name);
        open = fd != dirfd(all) && entry->d_name[0] != '.' && fstat(fd, &found) == 0
            && found.st_ino == inode && found.st_dev == device;
    }
    closedir(all);
    return open;
}

/* Frees the space of a file without a name once no descriptor refers to it. */
void remove_if_gone(ino_t inode, int64_t bytes)
{
    if (is_open(inode))
        return;
    pthread_mutex_lock(&table_lock);
    struct file **at = slot(inode);
    if (*at != nullptr) {
        bytes = (*at)->bytes;
        forget_file(at);
    }
    pthread_mutex_unlock(&table_lock);
    __atomic_fetch_sub(&control->used_bytes, bytes, __ATOMIC_RELAXED);
}

/* Marks all pages that contain bytes from `from` to `to`. */
void mark_pages(struct file *file, int64_t from, int64_t to, unsigned char how)
{
    if (file->marks == nullptr || to <= from)
        return;
    int64_t last = (to - 1) / PAGE_BYTES;
    if (last >= MARK_COUNT)
        fatal("a file is larger than this library can follow", "");
    for (int64_t page = from / PAGE_BYTES; page <= last; page++)
        file->marks[page] = (file->marks[page] & ~LOST) | how;
}

/* Marks a freed range of bytes: partial pages at its ends as written, the others as truncated. */
void mark_freed(struct file *file, int64_t from, int64_t to)
{
    if (file->marks == nullptr || to <= from)
        return;
    int64_t first = (from + PAGE_BYTES - 1) / PAGE_BYTES;
    int64_t end = to / PAGE_BYTES;
    if (from % PAGE_BYTES != 0)
        mark_pages(file, from, from + 1, WRITTEN);
    if (to % PAGE_BYTES != 0 && end >= first)
        mark_pages(file, to - 1, to, WRITTEN);
    for (int64_t page = first; page < end && page < MARK_COUNT; page++)
        file->marks[page] = CUT_OFF;
}

static bool is_zero(const char *bytes, size_t length)
{
    return length == 0 || (bytes[0] == 0 && memcmp(bytes, bytes + 1, length - 1) == 0);
}

static void write_medium(int medium, const char *bytes, size_t length, off_t at)
{
    /* Log segments consist mostly of zeros. */
    if (is_zero(bytes, length)
        && syscall(SYS_fallocate, medium, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, at, (off_t)length) == 0)
        return;
    while (length > 0) {
        ssize_t done = syscall(SYS_pwrite64, medium, bytes, length, at);
        if (done <= 0)
            fatal("cannot write the medium", "");
        bytes += done;
        length -= (size_t)done;
        at += done;
    }
}

/* After a successful sync, copies changed pages to the medium. Clears the marks last, because
 * the process may be killed in between. */
void copy_to_medium(struct file *file, int fd)
{
    if (file->marks == nullptr)
        return;
    char name[64];
    snprintf(name, sizeof name, "files/%ju", (uintmax_t)file->id);
    int medium = raw_open(state_dir, name, O_WRONLY, 0);
    if (medium < 0)
        return; /* The file was removed, and the removal is durable. */
    snprintf(name, sizeof name, "/proc/self/fd/%d", fd);
    /* The caller's descriptor may be write-only. */
    int source = raw_open(AT_FDCWD, name, O_RDONLY, 0);
    struct stat found;
    if (source < 0 || fstat(source, &found) != 0)
        fatal("cannot read", name);
    /* After a truncation, pages after the end may be marked too. */
    static thread_local char buffer[COPIED_AT_ONCE];
    struct stat before;
    if (fstat(medium, &before) != 0)
        fatal("cannot examine the medium of", name);
    int64_t length = found.st_size > before.st_size ? found.st_size : before.st_size;
    int64_t pages = (length + PAGE_BYTES - 1) / PAGE_BYTES;
    for (int64_t page = 0; page < pages;) {
        unsigned char how = file->marks[page] & (WRITTEN | CUT_OFF | UNUSABLE);
        if ((how & (WRITTEN | CUT_OFF)) == 0) {
            /* Skip unchanged pages eight at a time. */
            uint64_t word = 0;
            if (page % 8 == 0)
                memcpy(&word, file->marks + page, sizeof word);
            bool differs = word & 0x0101010101010101 * (WRITTEN | CUT_OFF);
            page += page % 8 == 0 && !differs ? 8 : 1;
            continue;
        }
        int64_t end = page + 1;
        while (end < pages && end - page < COPIED_AT_ONCE / PAGE_BYTES
               && (file->marks[end] & (WRITTEN | CUT_OFF | UNUSABLE)) == how)
            end++;
        ssize_t got = 0;
        size_t wanted = (size_t)(end - page) * PAGE_BYTES;
        if ((how & WRITTEN) && !(how & UNUSABLE))
            got = pread(source, buffer, wanted, page * PAGE_BYTES);
        if (got < 0)
            fatal("cannot read", name);
        memset(buffer + got, 0, wanted - (size_t)got);
        write_medium(medium, buffer, wanted, page * PAGE_BYTES);
        for (; page < end; page++) {
            unsigned char placed = (how & WRITTEN) && !(how & UNUSABLE) ? PLACED : 0;
            file->marks[page] = (file->marks[page] & ~(WRITTEN | CUT_OFF)) | placed;
        }
    }
    if (syscall(SYS_ftruncate, medium, found.st_size) != 0)
        fatal("cannot set the length of the medium of", name);
    raw_close(source);
    raw_close(medium);
}

/* After a failed sync, the kernel treats the pages as clean. */
void lose_pages(struct file *file)
{
    if (file->marks == nullptr)
        return;
    for (int page = 0; page < MARK_COUNT; page++)
        if (file->marks[page] & WRITTEN)
            file->marks[page] = (file->marks[page] & ~WRITTEN) | LOST | (file->marks[page] & PLACED ? 0 : UNUSABLE);
}

/* Updates the used space after a change of the file. */
void count_bytes(struct file *file, int fd)
{
    struct stat found;
    if (fstat(fd, &found) != 0 || !S_ISREG(found.st_mode))
        return;
    int64_t now = allocated(&found);
    __atomic_fetch_add(&control->used_bytes, now - file->bytes, __ATOMIC_RELAXED);
    file->bytes = now;
}

int64_t free_bytes(void)
{
    int64_t capacity = __atomic_load_n(&control->capacity_bytes, __ATOMIC_RELAXED);
    if (capacity == 0)
        return INT64_MAX;
    int64_t taken = __atomic_load_n(&control->used_bytes, __ATOMIC_RELAXED)
        + __atomic_load_n(&control->foreign_bytes, __ATOMIC_RELAXED);
    return taken < capacity ? capacity - taken : 0;
}

/* How many bytes of a write fit on the disk. Allocated blocks need no additional space. */
int64_t writable_bytes(int fd, int64_t from, int64_t length)
{
    int64_t free = free_bytes();
    if (free > length + 2 * PAGE_BYTES)
        return length;
    struct stat found;
    if (fstat(fd, &found) == 0 && from + length <= found.st_size && allocated(&found) >= found.st_size)
        return length;
    char name[64];
    snprintf(name, sizeof name, "/proc/self/fd/%d", fd);
    int own = raw_open(AT_FDCWD, name, O_RDONLY, 0);
    if (own < 0)
        fatal("cannot read", name);
    int64_t page = from / PAGE_BYTES * PAGE_BYTES;
    for (; page < from + length; page += PAGE_BYTES) {
        if (lseek(own, page, SEEK_DATA) == page)
            continue;
        if (free < PAGE_BYTES)
            break;
        free -= PAGE_BYTES;
    }
    raw_close(own);
    if (page <= from)
        return 0;
    return page < from + length ? page - from : length;
}
