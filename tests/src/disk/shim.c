/* Makes file calls fail or hang, or kills the process at one of them. For LD_PRELOAD on Linux on x86-64.
 *
 * A seccomp filter turns each file system call into a signal. The signal handler carries out the call, or not. This
 * also catches calls that bypass libc: `rustix` makes its own system calls.
 *
 * DISK_ROOT     the directory whose files are affected
 * DISK_CONTROL  a file of 64 bytes, mapped: `struct control`
 * DISK_LOG      optional log file. Each record has `struct head`, class, path, second path and data
 * DISK_PLAN     one fault per line, "<mode> <n> <class>": affects the n-th call whose class matches the pattern. A
 *               line starts to count after the fault of the line before it
 * A class is "<thread> <call> <path>", with '#' for numbers and random parts of names.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <linux/filter.h>
#include <linux/fs.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/statfs.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <ucontext.h>
#include <unistd.h>

#define PATH 1024
#define PLANS 4
#define TROUBLE_NS 2000000000LL
#define LOOK_NS 2000000L

struct head { uint64_t at; int64_t result; uint64_t time_ns; uint32_t data; uint16_t class, path, to, unused; uint32_t more; };

/* Shared with the test. The test writes the fields from `hang` on; the shim writes the others. */
struct control { volatile uint64_t records, met, first_met, trouble_until_ns, hang, sync_delay_ns, is_full; };
enum hang { RUNS, READS_AND_SYNCS_HANG, ALL_HANGS };

/* The effect of a call on files. */
enum kind { READS, WRITES, SYNCS, NAMES };
struct op { enum kind kind; const char *call; char path[PATH], to[PATH], class[3 * PATH]; uint64_t at; };

enum mode { FINE, EIO_ONCE, ENOSPC_ONCE, SHORT, KILL_BEFORE, KILL_AFTER, EIO_2S, ENOSPC_2S, HANG_2S, MODES };
static const char *const modes[MODES] = {
    "fine", "eio", "enospc", "short", "kill-before", "kill-after", "eio-2s", "enospc-2s", "hang-2s",
};
struct plan { enum mode mode; uint64_t n; char class[3 * PATH]; };

static char root[PATH];
static size_t root_len;
static int log_fd = -1;
static struct control *control;
static struct plan plans[PLANS + 1], *plan = plans;
static uint64_t counted;
static enum mode trouble;
static enum kind trouble_kind;
static long full_for_thread;
static int lock_word;

/* The filter allows these system calls only from this address. */
long direct(long nr, long a, long b, long c, long d, long e, long f);
extern char after_direct[];
__asm__(".text\n.hidden direct\n.globl direct\ndirect:\n"
        "mov %rdi,%rax\nmov %rsi,%rdi\nmov %rdx,%rsi\nmov %rcx,%rdx\nmov %r8,%r10\nmov %r9,%r8\nmov 8(%rsp),%r9\nsyscall\n"
        ".hidden after_direct\n.globl after_direct\nafter_direct:\nret\n");
#define DIRECT(nr, ...) DIRECT_(nr, __VA_ARGS__, 0, 0, 0, 0, 0)
#define DIRECT_(nr, a, b, c, d, e, f, ...) direct(nr, (long)(a), (long)(b), (long)(c), (long)(d), (long)(e), (long)(f))

static void lock(void) { while (__sync_lock_test_and_set(&lock_word, 1)) DIRECT(SYS_sched_yield, 0); }
static void unlock(void) { __sync_lock_release(&lock_word); }

static uint64_t now_ns(void) {
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return t.tv_sec * 1000000000ULL + t.tv_nsec;
}

/* --- Identify the call --- */

static const struct { int nr; enum kind kind; const char *call; } seen[] = {
    {SYS_openat, READS, "open"}, {SYS_read, READS, "read"}, {SYS_pread64, READS, "read"}, {SYS_readv, READS, "read"},
    {SYS_preadv, READS, "read"}, {SYS_preadv2, READS, "read"}, {SYS_getdents64, READS, "list"}, {SYS_mmap, READS, "mmap"},
    {SYS_newfstatat, READS, "stat"}, {SYS_statx, READS, "stat"}, {SYS_fstat, READS, "stat"},
    {SYS_write, WRITES, "write"}, {SYS_pwrite64, WRITES, "write"}, {SYS_writev, WRITES, "write"},
    {SYS_pwritev, WRITES, "write"}, {SYS_ftruncate, WRITES, "truncate"}, {SYS_fallocate, WRITES, "allocate"},
    {SYS_fsync, SYNCS, "fsync"}, {SYS_fdatasync, SYNCS, "fdatasync"}, {SYS_sync_file_range, SYNCS, "sync-range"},
    {SYS_mkdirat, NAMES, "mkdir"}, {SYS_unlinkat, NAMES, "unlink"}, {SYS_linkat, NAMES, "link"},
    {SYS_renameat2, NAMES, "rename"},
    /* Older calls, which `modern` maps to those above, and calls that `carry_out` answers itself. */
    {SYS_open, 0, 0}, {SYS_creat, 0, 0}, {SYS_stat, 0, 0}, {SYS_lstat, 0, 0}, {SYS_mkdir, 0, 0}, {SYS_unlink, 0, 0},
    {SYS_rmdir, 0, 0}, {SYS_link, 0, 0}, {SYS_rename, 0, 0}, {SYS_renameat, 0, 0}, {SYS_pwritev2, 0, 0},
    {SYS_mincore, 0, 0}, {SYS_copy_file_range, 0, 0}, {SYS_sendfile, 0, 0}, {SYS_statfs, 0, 0},
};
#define SEEN (sizeof seen / sizeof *seen)

/* Maps an older call to its modern equivalent. */
static long modern(long nr, long *a) {
    long x = a[0], y = a[1], z = a[2];
    switch (nr) {
    case SYS_open: a[0] = AT_FDCWD, a[1] = x, a[2] = y, a[3] = z; return SYS_openat;
    case SYS_creat: a[0] = AT_FDCWD, a[1] = x, a[2] = O_CREAT | O_WRONLY | O_TRUNC, a[3] = y; return SYS_openat;
    case SYS_stat: a[0] = AT_FDCWD, a[1] = x, a[2] = y, a[3] = 0; return SYS_newfstatat;
    case SYS_lstat: a[0] = AT_FDCWD, a[1] = x, a[2] = y, a[3] = AT_SYMLINK_NOFOLLOW; return SYS_newfstatat;
    case SYS_mkdir: a[0] = AT_FDCWD, a[1] = x, a[2] = y; return SYS_mkdirat;
    case SYS_unlink: a[0] = AT_FDCWD, a[1] = x, a[2] = 0; return SYS_unlinkat;
    case SYS_rmdir: a[0] = AT_FDCWD, a[1] = x, a[2] = AT_REMOVEDIR; return SYS_unlinkat;
    case SYS_link: a[0] = a[2] = AT_FDCWD, a[1] = x, a[3] = y, a[4] = 0; return SYS_linkat;
    case SYS_rename: a[0] = a[2] = AT_FDCWD, a[1] = x, a[3] = y, a[4] = 0; return SYS_renameat2;
    case SYS_renameat: a[4] = 0; return SYS_renameat2;
    default: return nr;
    }
}

/* Replaces numbers and random parts of a name by '#': "v12" becomes "#", ".tmpX3kQ9z" becomes ".#". */
static char *plain(char *to, const char *from) {
    while (*from) {
        size_t len = strcspn(from, "/.-_ "), digits = strcspn(from, "0123456789");
        int is_number = digits < len || (len == 1 && *from >= 'a' && *from <= 'f');
        if (len && (is_number || (len == 9 && !strncmp(from, "tmp", 3)))) *to++ = '#';
        else { memcpy(to, from, len); to += len; }
        from += len;
        if (*from) *to++ = *from++ == ' ' ? '_' : from[-1];
    }
    *to = 0;
    return to;
}

static void path_of(int fd, char *path) {
    char link[32];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    long len = DIRECT(SYS_readlink, link, path, PATH - 1);
    path[len < 0 ? 0 : len] = 0;
}

static void path_at(int dir, const char *name, char *path) {
    size_t len = 0;
    path[0] = 0;
    if (!name) return;
    if (name[0] != '/') {
        if (dir == AT_FDCWD) DIRECT(SYS_getcwd, path, PATH); else path_of(dir, path);
        len = strlen(path);
        path[len++] = '/';
    }
    strncpy(path + len, name, PATH - 1 - len);
    path[PATH - 1] = 0;
    for (len = strlen(path); len > 1 && path[len - 1] == '/'; len--) path[len - 1] = 0;
}

static int is_inside(const char *path) {
    return !strncmp(path, root, root_len) && (path[root_len] == '/' || !path[root_len]);
}

static void describe(struct op *op, long nr, const long *a) {
    size_t i = 0;
    while (seen[i].nr != nr) i++;
    op->kind = seen[i].kind, op->call = seen[i].call, op->to[0] = 0, op->at = 0;
    switch (nr) {
    case SYS_openat:
        if (a[2] & (O_CREAT | O_TRUNC)) op->kind = NAMES, op->call = "create", op->at = a[2] & O_TRUNC;
        break;
    case SYS_unlinkat: if (a[2] & AT_REMOVEDIR) op->call = "rmdir"; break;
    case SYS_ftruncate: op->at = a[1]; break;
    case SYS_fallocate: op->at = a[2] + a[3]; break;
    }
    switch (nr) {
    case SYS_linkat: case SYS_renameat2: path_at(a[2], (char *)a[3], op->to); /* fall through */
    case SYS_openat: case SYS_mkdirat: case SYS_unlinkat: case SYS_newfstatat: case SYS_statx:
        path_at(a[0], (char *)a[1], op->path);
        break;
    default: path_of(nr == SYS_mmap ? a[4] : a[0], op->path);
    }
}

static void classify(struct op *op) {
    char thread[17] = {0};
    prctl(PR_GET_NAME, thread);
    char *end = plain(op->class, thread);
    end += sprintf(end, " %s ", op->call);
    end = plain(end, op->path[root_len] ? op->path + root_len + 1 : ".");
    if (op->to[0]) { *end++ = '>'; plain(end, strrchr(op->to, '/') + 1); }
}

/* --- Log the call --- */

/* Call it with the lock held, so that the log has the order of the calls. Returns the record's number. */
static uint64_t record(const struct op *op, uint64_t at, long result, const struct iovec *data, int parts) {
    if (log_fd < 0) return control->records++;
    const char *path = op->path + root_len, *to = op->to[0] ? op->to + root_len : "";
    struct head head = { .at = at, .result = result, .time_ns = now_ns(), .class = strlen(op->class),
                         .path = strlen(path), .to = strlen(to) };
    struct iovec all[64] = {{&head, sizeof head}, {(void *)op->class, head.class}, {(void *)path, head.path},
                            {(void *)to, head.to}};
    int n = 4;
    for (long left = data && result > 0 ? result : 0; left > 0; data++, parts--) {
        if (!parts || n == 64) abort();
        all[n] = *data;
        if ((long)all[n].iov_len > left) all[n].iov_len = left;
        left -= all[n].iov_len;
        head.data += all[n++].iov_len;
    }
    DIRECT(SYS_writev, log_fd, all, n);
    return control->records++;
}

/* --- Choose the fault --- */

struct fate { long error; int is_halved, is_last, hangs; };

static void die(void) {
    DIRECT(SYS_kill, getpid(), SIGKILL);
    for (;;) DIRECT(SYS_sched_yield, 0);
}

static int is_in_trouble(void) { return trouble && now_ns() < control->trouble_until_ns; }

static int hangs(enum kind kind) {
    int by_plan = trouble == HANG_2S && is_in_trouble();
    return by_plan || control->hang == ALL_HANGS || (control->hang && (kind == READS || kind == SYNCS));
}

static void wait_while_it_hangs(enum kind kind) {
    struct timespec look = {0, LOOK_NS};
    while (hangs(kind)) DIRECT(SYS_nanosleep, &look, NULL);
}

static void delay_sync(void) {
    uint64_t ns = control->sync_delay_ns;
    struct timespec delay = {ns / 1000000000, ns % 1000000000};
    if (ns) DIRECT(SYS_nanosleep, &delay, NULL);
}

/* True if a full disk would refuse the call. A write to blocks that the file already has needs no space. */
static int needs_space(const struct op *op, long nr, const long *a, long len) {
    struct stat s;
    if (!strcmp(op->call, "create")) return DIRECT(SYS_access, op->path, F_OK) != 0;
    if (op->kind == NAMES) return !strcmp(op->call, "mkdir");
    if (op->kind != WRITES || nr == SYS_ftruncate || DIRECT(SYS_fstat, a[0], &s)) return nr == SYS_fallocate;
    long from = nr == SYS_pwrite64 || nr == SYS_pwritev ? a[3] : DIRECT(SYS_lseek, a[0], 0, SEEK_CUR);
    return from + len > s.st_blocks * 512L;
}

/* A lasting read fault affects only reads. Any other lasting fault affects writes and syncs. */
static int fails_alike(const struct op *op) {
    return trouble_kind == READS ? op->kind == READS : op->kind == WRITES || op->kind == SYNCS;
}

/* Returns the fault planned for this call, and counts it as met. */
static enum mode met(const struct op *op) {
    if (!plan->mode || fnmatch(plan->class, op->class, 0) || ++counted < plan->n) return FINE;
    if (!control->met++) control->first_met = control->records;
    counted = 0;
    if (plan->mode >= EIO_2S) {
        trouble = plan->mode, trouble_kind = op->kind;
        control->trouble_until_ns = now_ns() + TROUBLE_NS;
    }
    return plan++->mode;
}

static struct fate fate_of(const struct op *op, long nr, const long *a, long len) {
    struct fate fate = {0};
    if (full_for_thread && op->kind == WRITES && full_for_thread == DIRECT(SYS_gettid, 0)) {
        full_for_thread = 0, fate.error = -ENOSPC;
        return fate;
    }
    enum mode now = met(op), lasting = is_in_trouble() ? trouble : control->is_full ? ENOSPC_2S : FINE;
    switch (now ? now : lasting) {
    case EIO_ONCE: fate.error = -EIO; break;
    case ENOSPC_ONCE: fate.error = -ENOSPC; break;
    case SHORT: fate.is_halved = op->kind == WRITES && len > 1; break;
    case KILL_BEFORE: die(); break;
    case KILL_AFTER: fate.is_last = 1; break;
    case EIO_2S: if (now || fails_alike(op)) fate.error = -EIO; break;
    case ENOSPC_2S: if (now || needs_space(op, nr, a, len)) fate.error = -ENOSPC; break;
    case HANG_2S: fate.hangs = 1; break;
    default: break;
    }
    return fate;
}

/* --- Carry out the call --- */

static long call(long nr, const long *a) { return direct(nr, a[0], a[1], a[2], a[3], a[4], a[5]); }

/* A read error on a mapped page raises a signal, so the program must not read files through maps: any access fails. */
static long map(const long *a) {
    long at = call(SYS_mmap, a);
    if (at >= 0 || at < -4095) DIRECT(SYS_mprotect, at, a[1], PROT_NONE);
    return at;
}

static long carry_out_read(const struct op *op, long nr, const long *a, struct fate fate) {
    uint64_t number = record(op, 0, fate.error, NULL, 0);
    unlock();
    long result = fate.error ? fate.error : nr == SYS_mmap ? map(a) : call(nr, a);
    if (op->kind == SYNCS) {
        struct op done = *op;
        strcpy(done.class, "synced");
        lock();
        record(&done, number, result, NULL, 0);
        unlock();
    }
    return result;
}

static long carry_out_change(struct op *op, long nr, long *a, struct fate fate, const struct iovec *data, int parts) {
    if (fate.is_halved) {
        if (nr == SYS_writev || nr == SYS_pwritev) {
            nr = nr == SYS_writev ? SYS_write : SYS_pwrite64;
            parts = 1, a[1] = (long)data->iov_base, a[2] = data->iov_len;
        }
        a[2] = (a[2] + 1) / 2;
        full_for_thread = DIRECT(SYS_gettid, 0);
    }
    long result = fate.error ? fate.error : call(nr, a);
    if (data) op->at = nr == SYS_pwrite64 || nr == SYS_pwritev ? a[3] : DIRECT(SYS_lseek, a[0], 0, SEEK_CUR) - result;
    record(op, op->at, result, data, parts);
    unlock();
    return result;
}

static long carry_out_inside(struct op *op, long nr, long *a) {
    int is_vector = nr == SYS_writev || nr == SYS_pwritev, parts = is_vector ? a[2] : 1;
    struct iovec one = {(void *)a[1], a[2]}, *data = is_vector ? (struct iovec *)a[1] : &one;
    long len = 0;
    if (!strcmp(op->call, "write")) for (int i = 0; i < parts; i++) len += data[i].iov_len; else data = NULL;

    classify(op);
    if (op->kind == SYNCS) delay_sync();
    wait_while_it_hangs(op->kind);
    lock();
    struct fate fate = fate_of(op, nr, a, len);
    if (fate.hangs) { unlock(); wait_while_it_hangs(op->kind); lock(); }
    /* Another thread may have renamed the file meanwhile. */
    if (op->kind == WRITES || op->kind == SYNCS) path_of(a[0], op->path);
    int is_change = op->kind == WRITES || op->kind == NAMES;
    long result = is_change ? carry_out_change(op, nr, a, fate, data, parts) : carry_out_read(op, nr, a, fate);
    if (fate.is_last) die();
    return result;
}

static long report_space(const long *a) {
    char path[PATH];
    struct statfs *space = (struct statfs *)a[1];
    long result = call(SYS_statfs, a);
    path_at(AT_FDCWD, (char *)a[0], path);
    if (!result && control->is_full && is_inside(path)) space->f_bfree = space->f_bavail = 0;
    return result;
}

static long carry_out(long nr, long *a) {
    nr = modern(nr, a);
    switch (nr) {
    /* Copies inside the kernel and writes with flags are refused: the caller falls back to read and write. */
    case SYS_copy_file_range: case SYS_pwritev2: return -ENOSYS;
    case SYS_sendfile: return -EINVAL;
    case SYS_statfs: return report_space(a);
    case SYS_mincore:
        if (!hangs(READS)) return call(nr, a);
        memset((void *)a[2], 0, (a[1] + 4095) / 4096);
        return 0;
    }
    struct op op;
    describe(&op, nr, a);
    if (!is_inside(op.path)) return call(nr, a);
    /* A hanging disk has nothing in the page cache. */
    if (nr == SYS_preadv2 && a[5] & RWF_NOWAIT && hangs(READS)) return -EAGAIN;
    return carry_out_inside(&op, nr, a);
}

static void on_call(int signal, siginfo_t *info, void *context) {
    greg_t *r = ((ucontext_t *)context)->uc_mcontext.gregs;
    long a[6] = {r[REG_RDI], r[REG_RSI], r[REG_RDX], r[REG_R10], r[REG_R8], r[REG_R9]};
    (void)signal;
    int saved = errno;
    r[REG_RAX] = carry_out(info->si_syscall, a);
    errno = saved;
}

/* --- Start --- */

static void fail(const char *why) {
    fprintf(stderr, "disk shim: %s: %s\n", why, strerror(errno));
    _exit(97);
}

static void filter(void) {
    uint64_t ip = (uint64_t)after_direct;
    struct sock_filter f[SEEN + 16];
    int n = 0;
#define LOAD(field) f[n++] = (struct sock_filter)BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, field))
#define EQUALS(value, yes, no) f[n++] = (struct sock_filter)BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, (uint32_t)(value), yes, no)
#define ANSWER(what) f[n++] = (struct sock_filter)BPF_STMT(BPF_RET | BPF_K, what)
    LOAD(instruction_pointer); EQUALS(ip, 0, 3);
    f[n++] = (struct sock_filter)BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, instruction_pointer) + 4);
    EQUALS(ip >> 32, 0, 1);
    ANSWER(SECCOMP_RET_ALLOW);
    LOAD(nr);
    EQUALS(SYS_mmap, 0, 3);                               /* anonymous maps are allowed */
    LOAD(args[4]); EQUALS(-1, 0, SEEN + 2);
    ANSWER(SECCOMP_RET_ALLOW);
    for (size_t i = 0; i < SEEN; i++) EQUALS(seen[i].nr, SEEN - i, 0);
    ANSWER(SECCOMP_RET_ALLOW);
    ANSWER(SECCOMP_RET_TRAP);
    struct sock_fprog program = {n, f};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program)) fail("no seccomp filter");
}

static void read_plans(const char *text) {
    for (int n = 0; n < PLANS && text && *text; n++, text = strchr(text, '\n'), text += !!text) {
        char mode[16];
        if (sscanf(text, "%15s %lu %3000[^\n]", mode, &plans[n].n, plans[n].class) != 3) fail("bad DISK_PLAN");
        while (plans[n].mode < MODES && strcmp(mode, modes[plans[n].mode])) plans[n].mode++;
        if (plans[n].mode == MODES) fail("unknown mode in DISK_PLAN");
    }
}

__attribute__((constructor)) static void begin(void) {
    const char *log = getenv("DISK_LOG");
    if (!getenv("DISK_ROOT")) return;
    strncpy(root, getenv("DISK_ROOT"), PATH - 1);
    root_len = strlen(root);
    /* A high number, so that it does not change the numbers that the program gets for its files. */
    if (log) log_fd = fcntl(open(log, O_CREAT | O_WRONLY | O_APPEND | O_CLOEXEC, 0644), F_DUPFD_CLOEXEC, 500);
    if (log && log_fd < 0) fail(log);
    int fd = open(getenv("DISK_CONTROL"), O_RDWR | O_CLOEXEC);
    control = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (control == MAP_FAILED) fail("cannot map DISK_CONTROL");
    read_plans(getenv("DISK_PLAN"));
    struct sigaction action = {.sa_sigaction = on_call, .sa_flags = SA_SIGINFO};
    sigfillset(&action.sa_mask);
    sigaction(SIGSYS, &action, NULL);
    filter();
}
