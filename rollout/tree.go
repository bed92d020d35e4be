package rollout

import (
	"archive/tar"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/rollout/hostconn"
)

// This file has the content of a sent bind mount, and its form as a tar archive.

// tree is a file or a directory, by the paths in it. Its root is ".".
type tree map[string]entry

type entry struct {
	kind     byte // as in tar
	mode     int64
	uid, gid int
	content  string // or a symbolic link's target
}

var (
	emptyDir  = entry{kind: tar.TypeDir, mode: 0o755}
	emptyFile = entry{kind: tar.TypeReg, mode: 0o644}
	// mountPointDir has the default mode of a tmpfs, because a tmpfs takes that of an existing mount point.
	mountPointDir = entry{kind: tar.TypeDir, mode: 0o1777}
)

// entryOf keeps the owner and the permissions only if they keep someone from reading. Checkouts with other owners
// and umasks are therefore equal.
func entryOf(h *tar.Header, content string) entry {
	e := entry{kind: h.Typeflag, mode: 0o644, content: content}
	switch {
	case e.kind == tar.TypeSymlink:
		e.mode, e.content = 0o777, h.Linkname
	case e.kind == tar.TypeDir && h.Mode&0o1777 == mountPointDir.mode:
		return mountPointDir
	case h.Mode&0o444 != 0o444, e.kind == tar.TypeDir && h.Mode&0o111 != 0o111:
		e.mode, e.uid, e.gid = h.Mode&0o755, h.Uid, h.Gid
	case h.Mode&0o100 != 0:
		e.mode = 0o755
	}
	return e
}

func (t tree) isDir() bool { return t["."].kind == tar.TypeDir }

// isText reports whether the tree is one file that is neither empty nor binary.
func (t tree) isText() bool { return t["."].content != "" && !strings.Contains(t["."].content, "\x00") }

// hasFilesIn reports whether anything but directories and empty files is at or below a path.
func (t tree) hasFilesIn(dir string) bool {
	for name, e := range t {
		if e.content != "" && pathIn(dir, name) != "" {
			return true
		}
	}
	return false
}

// pathIn returns a clean, slash-separated path relative to a directory, or "" if it is not inside.
func pathIn(dir, name string) string {
	if name == dir {
		return "."
	}
	if rest, isInside := strings.CutPrefix(name, dir+"/"); isInside || dir == "." {
		return rest
	}
	return ""
}

// empty removes the content of a file or a directory.
func (t tree) empty(name string) {
	maps.DeleteFunc(t, func(inner string, _ entry) bool { return inner != name && pathIn(name, inner) != "" })
	if t[name].kind == tar.TypeReg {
		t[name] = emptyFile
	}
}

// addMountPoint creates what is missing of a path, because Docker cannot do so in a read-only mount. It never
// creates anything through a symbolic link.
func (t tree) addMountPoint(name string, e entry) {
	if _, exists := t[name]; !exists && name != "." {
		if t.addMountPoint(path.Dir(name), emptyDir); t[path.Dir(name)].kind == tar.TypeDir {
			t[name] = e
		}
	}
}

// digest identifies the files, apart from their permissions and from the paths that other mounts cover.
func (t tree) digest(covered []string) string {
	if !t.isDir() {
		return hostconn.Digest([]byte(t["."].content))
	}
	var all []byte
	for _, name := range slices.Sorted(maps.Keys(t)) {
		isCovered := slices.ContainsFunc(covered, func(dir string) bool { return pathIn(dir, name) != "" })
		if e := t[name]; e.kind != tar.TypeDir && !isCovered {
			all = fmt.Appendf(all, "%q %c %d %s", name, e.kind, len(e.content), e.content)
		}
	}
	return hostconn.Digest(all)
}

// write adds the tree to an archive, under a name.
func (t tree) write(w *tar.Writer, root string, now time.Time) (err error) {
	byPath := func(a, b string) int { return cmp.Compare(path.Join(root, a), path.Join(root, b)) } // parents first
	for _, name := range slices.SortedFunc(maps.Keys(t), byPath) {
		e := t[name]
		h := tar.Header{Typeflag: e.kind, Name: path.Join(root, name), Mode: e.mode, Uid: e.uid, Gid: e.gid, ModTime: now}
		if e.kind == tar.TypeSymlink {
			h.Linkname, e.content = e.content, ""
		}
		h.Size = int64(len(e.content))
		err = cmp.Or(err, w.WriteHeader(&h))
		_, _ = io.WriteString(w, e.content) // Close reports a failure
	}
	return err
}

// parseTree reads the archive that Docker returns for a path.
func parseTree(archive []byte) (tree, error) {
	t, files := tree{}, tar.NewReader(bytes.NewReader(archive))
	for {
		h, err := files.Next()
		if errors.Is(err, io.EOF) {
			return t, nil
		}
		content, readErr := io.ReadAll(files)
		if err = cmp.Or(err, readErr); err != nil {
			return nil, err
		}
		_, name, _ := strings.Cut(path.Clean(h.Name), "/")
		t[cmp.Or(name, ".")] = entryOf(h, string(content))
	}
}
