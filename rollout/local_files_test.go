//go:build unix

package rollout

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/heddle-net/heddle/rollout/compose"
)

// projectWith creates files in a directory "project", and returns a symbolic link to it, as /tmp is on a Mac.
func projectWith(t *testing.T, files map[string]string) string {
	t.Helper()
	root := t.TempDir()
	for name, content := range files {
		path := filepath.Join(root, "project", name)
		must(t, os.MkdirAll(filepath.Dir(path), 0o755))
		if target, isLink := strings.CutPrefix(content, "-> "); isLink {
			must(t, os.Symlink(strings.Replace(target, "ROOT", root, 1), path))
		} else {
			must(t, os.WriteFile(path, []byte(content), 0o644))
		}
	}
	must(t, os.Symlink("project", root+"/link"))
	return root + "/link"
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestReadLocalFile(t *testing.T) {
	const binary = "\x00\xff$$HOME ${A}\r\n"
	dir := projectWith(t, map[string]string{
		"a/binary": binary, "empty": "", "largest": "", "large": "", "../other/key": "key",
		"inner": "-> a/binary", "absolute": "-> ROOT/project/empty", "outer": "-> ../other/key", "outdir": "-> ../other",
		"dangling": "-> nothing", "loop": "-> loop",
	})
	must(t, os.Truncate(dir+"/largest", maxSentSize))
	must(t, os.Truncate(dir+"/large", maxSentSize+1))
	must(t, syscall.Mkfifo(dir+"/pipe", 0o600))

	for name, want := range map[string]string{
		"a/binary": binary, "inner": binary, "empty": "", "absolute": "", "largest": string(make([]byte, maxSentSize)),
	} {
		if f := readLocalFile(dir, filepath.Join(dir, name)); f.err != nil || string(f.content) != want || f.name != name {
			t.Errorf("%s: got %s with %.20q, %v", name, f.name, f.content, f.err)
		}
	}
	for name, want := range map[string]string{
		"large": "the limit is 10 MiB", "a": "is a directory", "pipe": "not a regular file", "loop": "cannot read it",
		"missing": "does not exist", "dangling": "does not exist", "outer": "symbolic link", "outdir/key": "symbolic link",
		"../other/key": errOutsideProject.Error(), "../link2/missing": errOutsideProject.Error(),
	} {
		if f := readLocalFile(dir, filepath.Join(dir, name)); !strings.Contains(fmt.Sprint(f.err), want) || f.content != nil {
			t.Errorf("%s: got %v, want %q", name, f.err, want)
		}
	}
}

func TestSnapshotIgnoresLaterEdits(t *testing.T) {
	dir := projectWith(t, map[string]string{"site": "first"})
	var s snapshot
	s.read(dir, dir+"/site")
	must(t, os.WriteFile(dir+"/site", []byte("second"), 0o644))
	if got := s.read(dir, dir+"/site"); string(got.content) != "first" {
		t.Errorf("the second host gets %q", got.content)
	}
}

func TestSentFileOwner(t *testing.T) {
	const passwd = "root:x:0:0::/root:/bin/sh\npostgres:x:70:71::/:/bin/sh\n"
	for _, c := range []struct {
		user         string
		access       compose.Access
		isExecutable bool
		want         string
	}{
		{"postgres", compose.Access{}, false, "0:0 444"},
		{"", compose.Access{}, true, "0:0 555"},
		{"", compose.Access{Mode: new(compose.Mode(0o400))}, true, "0:0 400"},
		{"postgres:root", compose.Access{Mode: new(compose.Mode(0o400))}, false, "70:0 400"},
		{"1000", compose.Access{GID: "5", Mode: new(compose.Mode(0o440))}, false, "1000:5 440"},
		{"1000", compose.Access{UID: "0", GID: "5", Mode: new(compose.Mode(0o4440))}, false, "0:5 440"},
	} {
		h := sentFile{File: compose.File{Access: c.access}, localFile: localFile{isExecutable: c.isExecutable}}.header(uidOf(c.user, passwd))
		if got := fmt.Sprintf("%d:%d %o", h.Uid, h.Gid, h.Mode); got != c.want {
			t.Errorf("user %q with %+v: got %s, want %s", c.user, c.access, got, c.want)
		}
	}
}
