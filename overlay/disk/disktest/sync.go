//go:build linux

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

const childDirEnv = "HEDDLE_TEST_NO_SYNC"

// Unsynced checks that a write is synced to disk. Killing a process cannot show that, because only
// a power failure loses unsynced data.
//
// It reruns the calling test in a subprocess and calls use there with a directory and a function
// that makes all later syncs fail. use must call that function, write, and return the write's
// error. The test fails if the error is nil.
func Unsynced(t *testing.T, use func(dir string, fail func()) error) {
	t.Helper()
	if dir := os.Getenv(childDirEnv); dir != "" {
		if err := use(dir, func() { failSyncs(t) }); err == nil {
			t.Error("the write succeeded although nothing could be synced")
		}
		return
	}

	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.count=1")
	cmd.Env = append(os.Environ(), childDirEnv+"="+t.TempDir())
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

// failSyncs installs a seccomp(2) filter that permanently makes fsync(2) and fdatasync(2) fail
// with EIO in this process.
func failSyncs(t *testing.T) {
	t.Helper()
	const (
		numberOffset = 0 // of the system call's number in struct seccomp_data
		loadWord     = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS
		jumpIfEqual  = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
		ret          = unix.BPF_RET | unix.BPF_K
		fail         = unix.SECCOMP_RET_ERRNO | uint32(syscall.EIO)
	)
	filter := []unix.SockFilter{
		{Code: loadWord, K: numberOffset},
		{Code: jumpIfEqual, K: unix.SYS_FSYNC, Jt: 1},     // to fail if equal
		{Code: jumpIfEqual, K: unix.SYS_FDATASYNC, Jf: 1}, // to allow if not
		{Code: ret, K: fail},
		{Code: ret, K: unix.SECCOMP_RET_ALLOW},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}

	// TSYNC copies no_new_privs from this thread. AllThreadsSyscall would not work with -race.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		t.Fatal("failed to set no_new_privs:", err)
	}
	_, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER,
		unix.SECCOMP_FILTER_FLAG_TSYNC, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		t.Fatal("seccomp:", errno)
	}
}
