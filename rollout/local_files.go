package rollout

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/heddle-net/heddle/rollout/hostconn"
)

// This file reads the configs and secrets on the client.

// maxSentSize limits each file and each mount. It must stay below maxFileSize, because every rollout reads the file back.
const maxSentSize = 10 << 20

// errOutsideProject is the error for a path that stands for the host's own file.
var errOutsideProject = errors.New("it is outside the project's directory")

var errMissing = errors.New("it does not exist on this machine either; create it, or correct the path")

// localFile is a file of the project as it was when the rollout first needed it.
type localFile struct {
	name         string // relative to the project's directory
	content      []byte
	isExecutable bool
	err          error // why it cannot be sent

	// Only for a bind mount:
	tree      tree     // in place of content
	covered   []string // the paths in it that other mounts hide
	isMissing bool
}

func (f localFile) isMount() bool { return f.tree != nil }

func (f localFile) digest() string {
	if f.isMount() {
		return f.tree.digest(f.covered)
	}
	return hostconn.Digest(f.content)
}

// snapshot reads each file once, so that all hosts get the same content even if it is edited meanwhile.
type snapshot map[string]localFile

func (s *snapshot) read(dir, path string) localFile {
	return s.once(path, func() localFile { return readLocalFile(dir, path) })
}

func (s *snapshot) once(key string, read func() localFile) localFile {
	if *s == nil {
		*s = snapshot{}
	}
	if _, isKnown := (*s)[key]; !isKnown {
		(*s)[key] = read()
	}
	return (*s)[key]
}

func readLocalFile(dir, path string) localFile {
	name, info, err := statInProject(dir, path)
	switch {
	case err != nil:
	case info.IsDir():
		err = errors.New("it is a directory; list it in `volumes`, with `:ro`")
	case !info.Mode().IsRegular():
		err = errors.New("it is not a regular file; save its content in one")
	case info.Size() > maxSentSize:
		err = fmt.Errorf("it has %d bytes, and the limit is %d MiB; put it into the image or a volume, or copy it to the host", info.Size(), maxSentSize>>20)
	}
	if err != nil {
		return localFile{name: name, err: err}
	}

	content, err := readExactly(path, info.Size())
	return localFile{name: name, content: content, isExecutable: info.Mode()&0o100 != 0, err: err}
}

// statInProject follows symbolic links, unless they leave the project. A checkout could otherwise name any of
// the user's files.
func statInProject(dir, path string) (name string, _ fs.FileInfo, _ error) {
	realDir, _ := filepath.EvalSymlinks(dir)
	realPath, err := filepath.EvalSymlinks(path)
	name = cmp.Or(nameIn(dir, path), nameIn(realDir, path), nameIn(realDir, realPath))
	switch {
	case name == "":
		return "", nil, errOutsideProject
	case errors.Is(err, fs.ErrNotExist):
		return name, nil, errMissing
	case err != nil:
		return name, nil, errUnreadable(err)
	case nameIn(realDir, realPath) == "":
		return name, nil, fmt.Errorf("a symbolic link leads to %s, outside the project's directory; replace the link with a copy", realPath)
	}

	info, err := os.Stat(realPath)
	if err != nil {
		return name, nil, errUnreadable(err)
	}
	return name, info, nil
}

// nameIn returns a path relative to a directory, with slashes, or "" if it is not inside.
func nameIn(dir, path string) string {
	if name, err := filepath.Rel(dir, path); err == nil && filepath.IsAbs(path) && filepath.IsLocal(name) {
		return filepath.ToSlash(name)
	}
	return ""
}

func isLocalDir(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

func isLocalFile(path string) bool {
	info, err := os.Stat(path)
	return err == nil && !info.IsDir()
}

func hasLocalEntries(dir string) bool {
	entries, _ := os.ReadDir(dir)
	return len(entries) > 0
}

func readExactly(path string, size int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, errUnreadable(err)
	}
	defer f.Close()

	content, err := io.ReadAll(io.LimitReader(f, size+1))
	if err != nil {
		return nil, errUnreadable(err)
	}
	if int64(len(content)) != size {
		return nil, errors.New("it has changed while it was read; run the command again")
	}
	return content, nil
}

func errUnreadable(err error) error {
	return fmt.Errorf("this machine cannot read it: %w; check its permissions", err)
}
