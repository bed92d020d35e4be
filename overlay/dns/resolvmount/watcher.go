//go:build linux

package resolvmount

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"

	"golang.org/x/sys/unix"
)

// watcher waits until a file, or a directory or symbolic link that leads to it, is replaced.
type watcher struct {
	inotify *os.File
	files   []string
	watched map[entry]bool
}

// entry is a name in a watched directory.
type entry struct {
	watch int
	name  string
}

func newWatcher(files []string) (*watcher, error) {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("failed to watch %s: %w; raise fs.inotify.max_user_instances", resolvConf, err)
	}
	return &watcher{inotify: os.NewFile(uintptr(fd), "inotify"), files: files}, nil
}

// update watches the directories that currently lead to each file. Call it before every wait.
func (w *watcher) update() error {
	for {
		steps := w.steps()
		if err := w.watch(steps); err != nil {
			return err
		}
		if slices.Equal(steps, w.steps()) { // otherwise a link changed before it was watched
			return nil
		}
	}
}

func (w *watcher) steps() (all []string) {
	for _, file := range w.files {
		all = append(all, walk("/", file)...)
	}
	return all
}

func (w *watcher) watch(steps []string) (lastErr error) {
	raw, err := w.inotify.SyscallConn()
	if err != nil {
		return err
	}

	w.watched = map[entry]bool{}
	_ = raw.Control(func(fd uintptr) { // fails only after close
		for _, step := range steps {
			watch, err := unix.InotifyAddWatch(int(fd), path.Dir(step), unix.IN_CREATE|unix.IN_MOVED_TO)
			switch {
			case err == nil:
				w.watched[entry{watch: watch, name: path.Base(step)}] = true
			case !errors.Is(err, unix.ENOENT): // an earlier step notices when the directory appears
				lastErr = fmt.Errorf("failed to watch %s: %w", path.Dir(step), err)
			}
		}
	})
	return lastErr
}

// wait returns true after a change, and false once the watcher is closed.
func (w *watcher) wait() bool {
	buf := make([]byte, 16*(unix.SizeofInotifyEvent+unix.NAME_MAX+1))
	for {
		n, err := w.inotify.Read(buf)
		if err != nil {
			return false
		}
		if w.hasChange(buf[:n]) {
			return true
		}
	}
}

// hasChange reports whether any of the inotify(7) events is for a watched entry, or means that
// events were lost.
func (w *watcher) hasChange(events []byte) bool {
	for len(events) >= unix.SizeofInotifyEvent {
		watch := binary.NativeEndian.Uint32(events)
		mask := binary.NativeEndian.Uint32(events[4:])
		nameLength := binary.NativeEndian.Uint32(events[12:])
		end := unix.SizeofInotifyEvent + int(nameLength)
		name := unix.ByteSliceToString(events[unix.SizeofInotifyEvent:end])

		if mask&unix.IN_Q_OVERFLOW != 0 || w.watched[entry{watch: int(watch), name: name}] {
			return true
		}
		events = events[end:]
	}
	return false
}

func (w *watcher) close() { w.inotify.Close() }
