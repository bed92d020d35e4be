//go:build linux

package probe

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// All hosts of a lab share the kernel's real-time clock. To skew it for one process, a seccomp(2)
// filter forwards its clock_gettime calls to a helper process. The vDSO (vdso(7)) would bypass the
// filter, so the helper hides it. That works for Go programs, which look it up only after their
// first system call.

func init() {
	probes["clock"] = clock
	probes["clockwork"] = clockwork
}

// clock FILE PROGRAM ARGUMENT...: executes a program with its clock offset by the number of seconds
// in FILE.
func clock(args []string) error {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	childEnd := os.NewFile(uintptr(pair[1]), "clockwork")
	line := Args("clockwork", args[0])
	helper := exec.Command(line[0], line[1:]...)
	helper.ExtraFiles, helper.SysProcAttr = []*os.File{childEnd}, &syscall.SysProcAttr{Setsid: true}
	if err := helper.Start(); err != nil {
		return err
	}
	childEnd.Close()
	path, err := exec.LookPath(args[1])
	if err != nil {
		return err
	}
	runtime.LockOSThread()
	listener, err := installSeccompFilter()
	if err == nil {
		err = unix.Sendmsg(pair[0], []byte{0}, unix.UnixRights(listener), nil, 0)
	}
	if err == nil {
		_, err = unix.Read(pair[0], make([]byte, 1))
	}
	if err != nil {
		return fmt.Errorf("failed to intercept the clock: %w", err)
	}
	return syscall.Exec(path, args[1:], os.Environ())
}

// installSeccompFilter installs a seccomp filter for clock_gettime(CLOCK_REALTIME) and for
// arch_prctl, a Go program's first system call. It returns the notification descriptor.
func installSeccompFilter() (fd int, err error) {
	const notify, setFilter, newListener = 0x7fc00000, 1, 1 << 3 // linux/seccomp.h
	const allow = 0x7fff0000
	program := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: 0}, // system call number
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_ARCH_PRCTL, Jt: 4},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_CLOCK_GETTIME, Jf: 2},
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: 16}, // first argument
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.CLOCK_REALTIME, Jt: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: allow},
		{Code: unix.BPF_RET | unix.BPF_K, K: notify},
	}
	prog := unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
	n, _, errno := unix.RawSyscall(unix.SYS_SECCOMP, setFilter, newListener,
		uintptr(unsafe.Pointer(&prog)))
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}

// seccompNotif and seccompResponse are struct seccomp_notif and struct seccomp_notif_resp.
type seccompNotif struct {
	id         uint64
	pid, flags uint32
	nr         int32
	arch       uint32
	at         uint64
	args       [6]uint64
}

type seccompResponse struct {
	id         uint64
	value      int64
	err, flags int32
}

// clockwork FILE: is the helper of clock. It handles intercepted calls until the program and all
// its children have exited.
func clockwork(args []string) error {
	const flagContinue = 1
	const receive, send = 0xc0502100, 0xc0182101 // SECCOMP_IOCTL_NOTIF_*
	const from = 3
	for fd := from + 1; fd < 4096; fd++ { // the sockets that the program inherits must close with it
		if flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0); err == nil && flags&unix.FD_CLOEXEC == 0 {
			unix.Close(fd)
		}
	}

	oob := make([]byte, unix.CmsgSpace(4))
	if _, _, _, _, err := unix.Recvmsg(from, make([]byte, 1), oob, 0); err != nil {
		return err
	}
	messages, err := unix.ParseSocketControlMessage(oob)
	if err != nil {
		return err
	}
	fds, err := unix.ParseUnixRights(&messages[0])
	if err != nil {
		return err
	}
	if _, err := unix.Write(from, []byte{0}); err != nil {
		return err
	}
	for {
		poll := []unix.PollFd{{Fd: int32(fds[0]), Events: unix.POLLIN}}
		if _, err := unix.Poll(poll, -1); err == nil && poll[0].Revents&unix.POLLHUP != 0 {
			return nil
		}
		var n seccompNotif
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fds[0]), receive,
			uintptr(unsafe.Pointer(&n)))
		if errno == unix.EINTR || errno == unix.ENOENT { // the caller was interrupted
			continue
		}
		if errno != 0 {
			return errno
		}
		r := seccompResponse{id: n.id}
		if n.nr == unix.SYS_CLOCK_GETTIME {
			err = writeTime(n, args[0])
		} else {
			err = hideVDSO(n.pid)
			r.flags = flagContinue
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			r.flags = flagContinue
		}
		_, _, _ = unix.Syscall(unix.SYS_IOCTL, uintptr(fds[0]), send, uintptr(unsafe.Pointer(&r)))
	}
}

// writeTime writes the current time, plus the offset in file, to the caller's timespec.
func writeTime(n seccompNotif, file string) error {
	b, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	off, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil {
		return err
	}
	now := time.Now().Add(time.Duration(off) * time.Second)
	out := binary.NativeEndian.AppendUint64(nil, uint64(now.Unix()))
	return writeProcessMemory(n.pid, n.args[1], binary.NativeEndian.AppendUint64(out, uint64(now.Nanosecond())))
}

func writeProcessMemory(pid uint32, at uint64, b []byte) error {
	local := []unix.Iovec{{Base: &b[0], Len: uint64(len(b))}}
	_, err := unix.ProcessVMWritev(int(pid), local, []unix.RemoteIovec{{Base: uintptr(at), Len: len(b)}}, 0)
	return err
}

// hideVDSO clears the vDSO's address in a process's auxiliary vector (getauxval(3)).
func hideVDSO(pid uint32) error {
	dir := fmt.Sprintf("/proc/%d/", pid)
	auxv, err := os.ReadFile(dir + "auxv")
	if err != nil {
		return err
	}
	maps, err := os.ReadFile(dir + "maps")
	if err != nil {
		return err
	}
	for line := range strings.Lines(string(maps)) {
		var begin, end uint64
		if !strings.Contains(line, "[stack]") {
			continue
		}
		if _, err := fmt.Sscanf(line, "%x-%x", &begin, &end); err != nil {
			return err
		}
		mem, err := os.Open(dir + "mem")
		if err != nil {
			return err
		}
		defer mem.Close()
		stack := make([]byte, end-begin)
		if _, err := mem.ReadAt(stack, int64(begin)); err != nil {
			return err
		}
		at := bytes.Index(stack, auxv[:64])
		for i := 0; at >= 0 && i+16 <= len(auxv); i += 16 {
			const sysinfoEHDR = 33
			if binary.NativeEndian.Uint64(auxv[i:]) == sysinfoEHDR {
				return writeProcessMemory(pid, begin+uint64(at+i+8), make([]byte, 8))
			}
		}
	}
	return errors.New("clock: auxiliary vector not found on the process's stack")
}
