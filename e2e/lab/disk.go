//go:build linux

package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

const (
	stateDir  = "/var/lib/heddle"
	fillerDir = stateDir + "/filler"
	dockerDir = stateDir + "/docker"
)

// UseSmallDisk moves /var/lib/heddle and its files to a file system of 32 MiB and 256 inodes, which
// survives PowerOff. The daemon must not be running. If there is an empty directory docker, it stays on the
// large disk.
func (h *Host) UseSmallDisk(ctx context.Context) error {
	// The working directory stays on the file system that the mount hides.
	const script = `cd $0 && mount -t tmpfs -o size=32m,nr_inodes=256,mode=700 small $0 && cp -a . $0 &&
		{ test ! -d docker || mount --no-canonicalize --bind docker $0/docker; }`
	err := h.Run(ctx, "sh", "-c", script, stateDir)
	h.hasSmallDisk.Store(err == nil)
	return err
}

// FillDisk takes every free block and inode of the small disk. Call it again to take those that
// were freed since.
func (h *Host) FillDisk() error {
	if !h.hasSmallDisk.Load() {
		return fmt.Errorf("lab: %s shares the machine's disk; call UseSmallDisk first", h.Name())
	}

	if err := os.MkdirAll(h.Path(fillerDir), 0o700); err != nil {
		return err
	}
	for _, fill := range []func(string) error{takeBlocks, takeInodes} {
		if err := fill(h.Path(fillerDir)); !errors.Is(err, unix.ENOSPC) {
			return fmt.Errorf("lab: failed to fill the disk of %s: %w", h.Name(), err)
		}
	}
	return nil
}

func takeBlocks(dir string) error {
	f, err := os.OpenFile(dir+"/blocks", os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()

	for zeros := make([]byte, 64<<10); err == nil; {
		_, err = f.Write(zeros)
	}
	return err
}

func takeInodes(dir string) (err error) {
	for err == nil {
		_, err = os.MkdirTemp(dir, "inode")
	}
	return err
}

// FreeDisk returns what FillDisk took.
func (h *Host) FreeDisk() error {
	return os.RemoveAll(h.Path(fillerDir))
}

// unplugDisk returns a mount of the small disk that outlives the host, or nil if it has none.
func (h *Host) unplugDisk() (disk *os.File, err error) {
	if !h.hasSmallDisk.Load() {
		return nil, nil
	}

	err = h.inMountNS(func() error {
		fd, err := unix.OpenTree(unix.AT_FDCWD, stateDir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		disk = os.NewFile(uintptr(fd), stateDir)
		return err
	})
	return disk, err
}

// plugDisk mounts and closes the result of unplugDisk.
func (h *Host) plugDisk(disk *os.File) error {
	if disk == nil {
		return nil
	}
	defer disk.Close()

	err := h.inMountNS(func() error {
		docker, err := unix.OpenTree(unix.AT_FDCWD, dockerDir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		if errors.Is(err, unix.ENOENT) {
			return attachMount(int(disk.Fd()), stateDir)
		}
		if err != nil {
			return err
		}
		defer unix.Close(docker)
		return errors.Join(attachMount(int(disk.Fd()), stateDir), attachMount(docker, dockerDir))
	})
	h.hasSmallDisk.Store(err == nil)
	return err
}

func attachMount(fd int, dir string) error {
	return unix.MoveMount(fd, "", unix.AT_FDCWD, dir, unix.MOVE_MOUNT_F_EMPTY_PATH)
}

// inMountNS runs fn on a thread in the host's mount namespace.
func (h *Host) inMountNS(fn func() error) error {
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/mnt", h.cmd.Process.Pid))
	if err != nil {
		return err
	}
	defer ns.Close()

	done := make(chan error)
	go func() {
		runtime.LockOSThread()            // the thread exits with the goroutine
		if unix.Gettid() == os.Getpid() { // except for the main thread, so use another
			defer runtime.UnlockOSThread()
			done <- h.inMountNS(fn)
			return
		}

		err := errors.Join(unix.Unshare(unix.CLONE_FS), unix.Setns(int(ns.Fd()), unix.CLONE_NEWNS))
		if err == nil {
			err = fn()
		}
		done <- err
	}()
	return <-done
}
