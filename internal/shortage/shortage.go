// Package shortage recognizes the errors of a process that lacks a resource. Such an error says nothing
// about the object that the process tried to use, and in particular not that it is gone.
package shortage

import (
	"errors"
	"syscall"
)

// Is reports whether err is due to a lack of file descriptors, memory, buffers or space.
func Is(err error) bool {
	switch errno, _ := errors.AsType[syscall.Errno](err); errno {
	case syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.ENOBUFS, syscall.ENOSPC:
		return true
	}
	return false
}
