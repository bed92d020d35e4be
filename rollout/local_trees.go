package rollout

import (
	"archive/tar"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// This file reads the sources of bind mounts on the client.

// maxSentEntries limits each mount. With maxSentSize, it keeps the archive below maxResponseSize.
const maxSentEntries = 2000

func (s *snapshot) readTree(dir, path string, covered []string) localFile {
	return s.once(path+"\x00"+strings.Join(covered, "\x00"), func() localFile { return readLocalTree(dir, path, covered) })
}

// readLocalTree reads a missing path as an empty directory. It leaves the covered paths empty, because other mounts
// hide them, and it does not follow the symbolic links below the root.
func readLocalTree(dir, path string, covered []string) localFile {
	name, _, err := statInProject(dir, path)
	f := localFile{name: name, tree: tree{".": emptyDir}, covered: covered, isMissing: errors.Is(err, errMissing)}
	if err != nil {
		if !f.isMissing {
			f.err = err
		}
		return f
	}

	root, _ := filepath.EvalSymlinks(path) // statInProject has done the same
	var size int64
	f.err = filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		var info fs.FileInfo
		if err == nil {
			info, err = d.Info()
		}
		if err != nil {
			return errUnreadable(err)
		}

		name := nameIn(root, path)
		switch isCovered := slices.Contains(covered, name); {
		case isCovered && d.IsDir():
			if f.tree[name], err = readEntry(path, info); f.tree[name] == emptyDir {
				f.tree[name] = mountPointDir
			}
			return cmp.Or(err, fs.SkipDir)
		case isCovered && d.Type() != fs.ModeSymlink:
			f.tree[name] = emptyFile
			return nil
		case d.Type().IsRegular():
			size += info.Size()
		}
		if size > maxSentSize || len(f.tree) > maxSentEntries {
			return fmt.Errorf("it exceeds the limit of %d MiB and %d files and directories; put it into the image or a volume, or copy it to the host",
				maxSentSize>>20, maxSentEntries)
		}
		f.tree[name], err = readEntry(path, info)
		return cmp.Or(err, checkLink(name, f.tree[name]))
	})
	return f
}

// checkLink refuses a relative link that would lead out of the volume, which Docker may refuse to unpack.
func checkLink(name string, e entry) error {
	if e.kind == tar.TypeSymlink && !filepath.IsLocal(filepath.Join(privateDir, "0", filepath.Dir(name), e.content)) {
		return fmt.Errorf("its symbolic link %s leads more than two levels above it; give the link an absolute target, or replace it with a copy", name)
	}
	return nil
}

func readEntry(path string, info fs.FileInfo) (_ entry, err error) {
	var content []byte
	var link string
	switch info.Mode().Type() {
	case fs.ModeDir:
	case fs.ModeSymlink:
		link, err = os.Readlink(path)
	case 0:
		content, err = readExactly(path, info.Size())
	default:
		err = fmt.Errorf("%s is a socket, a pipe or a device; remove it, or mount a directory without it", path)
	}
	if err != nil {
		return entry{}, err
	}

	header, err := tar.FileInfoHeader(info, filepath.ToSlash(link))
	if err != nil {
		return entry{}, errUnreadable(err)
	}
	return entryOf(header, string(content)), nil
}
