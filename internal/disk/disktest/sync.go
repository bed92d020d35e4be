//go:build linux

// Package disktest lets tests see whether what is kept is on the disk. A process that is killed
// loses nothing of what it wrote; only a machine that loses power shows what was never synced.
package disktest

import (
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

const child = "HEDDLE_TEST_NO_SYNC"

// Unsynced runs the calling test once more in a process of its own, and there use, which is given a
// directory, and a function after which no file can be synced. An error of use is what a write must
// have then.
func Unsynced(t *testing.T, use func(dir string, fail func()) error) {
	t.Helper()
	if dir := os.Getenv(child); dir != "" {
		if err := use(dir, func() { refuseSyncs(t) }); err == nil {
			t.Error("what is not on the disk is taken for written")
		}
		return
	}
	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.count=1")
	cmd.Env = append(os.Environ(), child+"="+t.TempDir())
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

// refuseSyncs has fsync(2) and fdatasync(2) fail with EIO in this process for good, by a filter as
// seccomp(2) takes it.
func refuseSyncs(t *testing.T) {
	t.Helper()
	const number = 0 // offset of the system call's number in struct seccomp_data
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: number},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_FSYNC, Jt: 1},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_FDATASYNC, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(syscall.EIO)},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	// TSYNC copies no_new_privs from this thread. AllThreadsSyscall would not work with -race.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		t.Fatal("failed to set no_new_privs:", err)
	}
	if _, _, e := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER,
		unix.SECCOMP_FILTER_FLAG_TSYNC, uintptr(unsafe.Pointer(&program))); e != 0 {
		t.Fatal("seccomp:", e)
	}
}
