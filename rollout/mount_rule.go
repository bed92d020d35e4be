package rollout

import (
	"errors"
	"fmt"
)

// This file has the rules for a relative bind mount. See docs/dev/decisions/0107-a-rollout-is-a-client.md.

// mountSource is what the file and the client say about the source of a bind mount.
type mountSource struct {
	isMissing, isDir, isText bool
	isWritable               bool
	mustExist                bool   // the file forbids Docker to create it
	writer                   string // a service that writes to it, or to a path inside or around it
}

// check returns why the source cannot be sent. A directory's content never decides, because one local
// `docker compose up` would turn data into configuration.
func (m mountSource) check() error {
	switch {
	case m.isWritable && m.isMissing:
		return errors.New("it is writable, and does not exist on this machine either; use a named volume or an absolute path for data, or correct the path")
	case m.isWritable && m.isDir:
		return errors.New("it is a writable directory, which may hold data; add `:ro` if the container only reads it, or else use a named volume, or copy it to an absolute path on the host")
	case m.isWritable && !m.isText:
		return errors.New("it is a writable file that is empty or binary, and may hold data; add `:ro` if the container only reads it, or else use a named volume, or copy it to an absolute path on the host")
	case m.writer != "":
		return fmt.Errorf("service %s writes there, so it may hold data; share a named volume or an absolute path, or add `:ro` in %[1]s", m.writer)
	case m.isMissing && m.mustExist:
		return errMissing
	}
	return nil
}

// hostPath is what a host has at the source of a bind mount.
type hostPath struct {
	exists, isEmptyDir bool
	isMounted          bool // by one of the service's containers
	wasSent            bool // one of them has a sent copy
	isFileOnClient     bool
}

// isCopy reports whether the path is the host's own copy. Docker creates an empty directory for a missing source, so
// that replaces neither a sent copy nor a file, unless the service already runs with it.
func (p hostPath) isCopy() bool {
	return p.exists && (!p.isEmptyDir || !p.wasSent && (p.isMounted || !p.isFileOnClient))
}
