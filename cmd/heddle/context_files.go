package main

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/heddle-net/heddle/internal/textfile"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local/sshdial"
)

// defaultContext is this host's daemon. It always exists and has no file.
const defaultContext = "default"

// contexts is the user's configuration directory, or "" if there is none. In it,
// heddle/contexts/NAME holds a context's URL, and heddle/context the name of the current context.
type contexts string

func (dir contexts) path(name ...string) string {
	return filepath.Join(append([]string{string(dir), "heddle"}, name...)...)
}

// file returns the path of a context's file.
func (dir contexts) file(name string) (string, error) {
	if err := overlay.ValidateName("context", name); err != nil {
		return "", err
	}
	if name == defaultContext {
		return "", overlay.Errorf(overlay.Invalid,
			"context %s is built in and cannot be created or removed", defaultContext)
	}
	if dir == "" {
		return "", overlay.Errorf(overlay.Unsupported,
			"cannot find the user's configuration directory, which contexts need; set HOME or XDG_CONFIG_HOME")
	}
	return dir.path("contexts", name), nil
}

// host returns the address of a context's daemon.
func (dir contexts) host(name string) (sshdial.Host, error) {
	path, err := dir.file(name)
	if err != nil {
		return sshdial.Host{}, err
	}

	text, err := textfile.Read(path)
	if errors.Is(err, fs.ErrNotExist) {
		return sshdial.Host{}, overlay.Errorf(overlay.NotFound,
			"context %s not found; run `heddle context ls` to list contexts, or `heddle context use %s` to use this host",
			name, defaultContext)
	}
	if err != nil {
		return sshdial.Host{}, err
	}
	return sshdial.Parse(path, strings.TrimSpace(text))
}

// names returns the names of all contexts that have a file.
func (dir contexts) names() (names []string) {
	files, _ := os.ReadDir(dir.path("contexts")) // usually does not exist
	for _, f := range files {
		if _, err := dir.file(f.Name()); err == nil { // skip files left by other programs
			names = append(names, f.Name())
		}
	}
	return names
}

// current returns the context set by `heddle context use`.
func (dir contexts) current() (string, error) {
	if dir == "" {
		return defaultContext, nil
	}
	text, err := textfile.Read(dir.path("context")) // usually does not exist
	if errors.Is(err, textfile.ErrNotText) {        // the default would send the command to the wrong host
		return "", overlay.Errorf(overlay.Invalid, "failed to read the current context: %w", err)
	}
	return cmp.Or(strings.TrimSpace(text), defaultContext), nil
}

func (dir contexts) add(name, host string) error {
	path, err := dir.file(name)
	if err != nil {
		return err
	}

	err = writeLine(path, host, false)
	if overlay.KindOf(err) == overlay.Exists {
		return overlay.Errorf(overlay.Exists,
			"context %s already exists; remove it with `heddle context rm %[1]s`", name)
	}
	return err
}

// use sets the current context, which must exist.
func (dir contexts) use(name string) error {
	if name == defaultContext {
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

// remove deletes a context. Deleting the current context requires force.
func (dir contexts) remove(name string, force bool) error {
	path, err := dir.file(name)
	if err != nil {
		return err
	}
	if _, err := os.Stat(path); err != nil {
		_, err = dir.host(name) // returns the "not found" error
		return err
	}

	current, err := dir.current()
	if err != nil {
		return err
	}
	if name == current {
		if !force {
			return overlay.Errorf(overlay.InUse,
				"context %s is in use; run `heddle context use %s` first, or use --force", name, defaultContext)
		}
		if err := dir.use(defaultContext); err != nil {
			return err
		}
	}
	return os.Remove(path)
}

// writeLine writes a one-line file, creating its directory if necessary.
func writeLine(path, line string, replace bool) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return writeBytesAtomic(path, replace, []byte(line+"\n"))
}
