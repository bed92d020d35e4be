package kernel

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// nameWatch reports named namespaces that are deleted or renamed.
type nameWatch struct {
	file *os.File
	done chan struct{}
}

// watchNames starts watching the directory of named namespaces, unless it is already watched.
func (k *Kernel) watchNames() error {
	if k.names != nil {
		return nil
	}

	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return fmt.Errorf("failed to watch %s: %w", k.resolver.Named, err)
	}
	const removals = unix.IN_DELETE | unix.IN_MOVED_FROM
	if _, err := unix.InotifyAddWatch(fd, string(k.resolver.Named), removals); err != nil {
		unix.Close(fd)
		return fmt.Errorf("failed to watch %s: %w", k.resolver.Named, err)
	}

	k.names = &nameWatch{file: os.NewFile(uintptr(fd), "inotify"), done: make(chan struct{})}
	go k.names.run(k.notifications)
	return nil
}

func (w *nameWatch) close() {
	w.file.Close()
	<-w.done
}

// run queues events until w is closed.
func (w *nameWatch) run(queue *notifications) {
	defer close(w.done)

	const maxEventSize = unix.SizeofInotifyEvent + unix.NAME_MAX + 1
	buf := make([]byte, 16*maxEventSize)
	for {
		n, err := w.file.Read(buf)
		if err != nil {
			return // closed
		}
		queue.add(decodeInotify(buf[:n]))
	}
}

// decodeInotify returns an event for each name in data, and whether inotify's queue has overflowed.
func decodeInotify(data []byte) (events []datapath.Event, lost bool) {
	const maskOffset, lenOffset = 4, 12 // in struct inotify_event

	for len(data) >= unix.SizeofInotifyEvent {
		if mask := netlink.U32(data[maskOffset:]); mask&unix.IN_Q_OVERFLOW != 0 {
			lost = true
		}

		end := unix.SizeofInotifyEvent + int(netlink.U32(data[lenOffset:]))
		if name := netlink.Text(data[unix.SizeofInotifyEvent:end]); name != "" {
			events = append(events, datapath.NamespaceEvent{Name: name})
		}
		data = data[end:]
	}
	return events, lost
}
