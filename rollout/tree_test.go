//go:build unix

package rollout

import (
	"archive/tar"
	"bytes"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

func TestEntryOf(t *testing.T) {
	for _, c := range []struct {
		kind byte
		mode int64
		want string
	}{
		{tar.TypeReg, 0o666, "0:0 644"},
		{tar.TypeReg, 0o444, "0:0 644"},
		{tar.TypeReg, 0o6775, "0:0 755"},
		{tar.TypeReg, 0o600, "7:8 600"},
		{tar.TypeReg, 0o604, "7:8 604"},
		{tar.TypeReg, 0o4770, "7:8 750"},
		{tar.TypeDir, 0o777, "0:0 755"},
		{tar.TypeDir, 0o1777, "0:0 1777"},
		{tar.TypeDir, 0o744, "7:8 744"},
		{tar.TypeDir, 0o711, "7:8 711"},
		{tar.TypeSymlink, 0o700, "0:0 777"},
	} {
		e := entryOf(&tar.Header{Typeflag: c.kind, Mode: c.mode, Uid: 7, Gid: 8}, "")
		if got := fmt.Sprintf("%d:%d %o", e.uid, e.gid, e.mode); got != c.want {
			t.Errorf("type %c with mode %o: got %s, want %s", c.kind, c.mode, got, c.want)
		}
	}
}

func TestTreeSurvivesArchive(t *testing.T) {
	long := "conf/" + strings.Repeat("é", 100)
	dir := projectWith(t, map[string]string{
		"conf/a": "text", "conf/-b $:\n": "\x00", "conf/sub/c": "", long: "long", "conf/out": "-> ../secret", "conf/loop": "-> .",
		"conf/.env": "hidden", "conf/cache/big": "hidden", "secret": "hidden", "alias": "-> conf",
	})
	must(t, os.Chmod(dir+"/conf/a", 0o600))
	must(t, syscall.Mkfifo(dir+"/conf/cache/pipe", 0o600))

	for name, entries := range map[string]int{"conf": 10, "alias": 10, "conf/a": 1, "missing": 1} {
		f := readLocalTree(dir, dir+"/"+name, []string{".env", "cache"})
		must(t, f.err)
		var archive bytes.Buffer
		w := tar.NewWriter(&archive)
		must(t, f.tree.write(w, "0", time.Unix(1, 0)))
		must(t, w.Close())

		got, err := parseTree(archive.Bytes())
		if err != nil || len(got) != entries || !maps.Equal(got, f.tree) || f.isMissing != (name == "missing") {
			t.Errorf("%s: got %v, %v, want the %d entries of %+v", name, got, err, entries, f)
		}
		if bytes.Contains(archive.Bytes(), []byte("hidden")) {
			t.Errorf("%s: the archive has a file that a bind mount would not show", name)
		}
	}
}

func TestReadLocalTreeRefuses(t *testing.T) {
	files := map[string]string{"large/a": "", "large/b": "x", "special/a": "", "outer": "-> ../other", "far/link": "-> ../../../a", "../other/key": "key"}
	for i := range maxSentEntries {
		files[fmt.Sprint("many/", i)] = ""
	}
	dir := projectWith(t, files)
	must(t, os.Truncate(dir+"/large/a", maxSentSize))
	must(t, syscall.Mkfifo(dir+"/special/pipe", 0o600))
	must(t, readLocalTree(dir, dir+"/many", nil).err)
	must(t, readLocalTree(dir, dir+"/large/a", nil).err)
	must(t, os.Mkdir(dir+"/many/more", 0o755))

	for name, want := range map[string]string{"large": "limit of 10 MiB", "many": "2000 files", "special": "a pipe", "outer": "symbolic link", "far": "two levels"} {
		if err := readLocalTree(dir, dir+"/"+name, nil).err; !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", name, err, want)
		}
	}
}

func TestAddMountPoint(t *testing.T) {
	got := tree{".": emptyDir, "file": emptyFile, "link": {kind: tar.TypeSymlink, content: "/etc"}}
	for _, name := range []string{"a/b/c", "file/d", "link/e/f", "."} {
		got.addMountPoint(name, emptyFile)
	}
	if want := []string{".", "a", "a/b", "a/b/c", "file", "link"}; !slices.Equal(slices.Sorted(maps.Keys(got)), want) || got["a/b"] != emptyDir {
		t.Errorf("got %v, want %v", got, want)
	}
}
