package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/heddle-net/heddle/internal/sshdial"
	"github.com/heddle-net/heddle/overlay"
)

// thisHost is the context that is always there, and has no file.
const thisHost = "default"

// contexts is the user's configuration directory, or "" where there is none. heddle/contexts/NAME
// in it has the address of a context's host, heddle/context the name of the one in use.
type contexts string

func (dir contexts) path(name ...string) string {
	return filepath.Join(append([]string{string(dir), "heddle"}, name...)...)
}

// file is the path of a context's file.
func (dir contexts) file(name string) (string, error) {
	if err := overlay.ValidateName("context", name); err != nil {
		return "", err
	}
	if name == thisHost {
		return "", overlay.Errorf(overlay.Invalid,
			"context %s is this host's own daemon, and always there", thisHost)
	}
	if dir == "" {
		return "", overlay.Errorf(overlay.Unsupported,
			"contexts need a directory for the user's configuration; set HOME or XDG_CONFIG_HOME")
	}
	return dir.path("contexts", name), nil
}

// host is where a context's daemon is.
func (dir contexts) host(name string) (sshdial.Host, error) {
	path, err := dir.file(name)
	if err != nil {
		return sshdial.Host{}, err
	}
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return sshdial.Host{}, overlay.Errorf(overlay.NotFound, "there is no context %s; `heddle context ls` lists them, and `heddle context use %s` goes back to this host", name,
			thisHost)
	}
	if err != nil {
		return sshdial.Host{}, err
	}
	return sshdial.Parse(path, strings.TrimSpace(string(text)))
}

// names are those of all contexts that have a file.
func (dir contexts) names() (names []string) {
	files, _ := os.ReadDir(dir.path("contexts")) // mostly there is none
	for _, f := range files {
		if _, err := dir.file(f.Name()); err == nil { // and not what another program left
			names = append(names, f.Name())
		}
	}
	return names
}

// current is the one that `heddle context use` has set.
func (dir contexts) current() string {
	if dir == "" {
		return thisHost
	}
	text, _ := os.ReadFile(dir.path("context")) // mostly there is none
	return cmp.Or(strings.TrimSpace(string(text)), thisHost)
}

func (dir contexts) add(name, host string) error {
	path, err := dir.file(name)
	if err != nil {
		return err
	}
	if err = writeLine(path, host, false); overlay.KindOf(err) == overlay.Exists {
		return overlay.Errorf(overlay.Exists, "there is a context %s already; `heddle context rm %[1]s` removes it", name)
	}
	return err
}

// use sets the context in use, which must exist.
func (dir contexts) use(name string) error {
	if name == thisHost {
		err := os.Remove(dir.path("context"))
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	}
	if _, err := dir.host(name); err != nil {
		return err
	}
	return writeLine(dir.path("context"), name, true)
}

// remove forgets a context; where forced, also the one in use.
func (dir contexts) remove(name string, force bool) error {
	path, err := dir.file(name)
	if err != nil {
		return err
	}
	if _, err := os.Stat(path); err != nil {
		_, err = dir.host(name) // which says it
		return err
	}
	if name == dir.current() {
		if !force {
			return overlay.Errorf(overlay.InUse, "context %s is in use; `heddle context use %s` ends that, or add --force", name, thisHost)
		}
		if err := dir.use(thisHost); err != nil {
			return err
		}
	}
	return os.Remove(path)
}

// writeLine makes a file of one line, and its directory.
func writeLine(path, line string, replace bool) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return newFile(path, replace, func(w io.Writer) error {
		_, err := fmt.Fprintln(w, line)
		return err
	})
}
