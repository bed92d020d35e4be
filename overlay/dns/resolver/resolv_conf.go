//go:build linux

package resolver

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/heddle-net/heddle/internal/ownfile"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// resolvHeader is the prefix by which heddle recognizes its own files, including those of earlier
// versions, so it must not change. Other files are never modified.
const resolvHeader = "# by heddle for workload "

// resolvFiles manages the resolv.conf(5) files of the namespaces that heddle created.
type resolvFiles struct {
	dir     string
	written map[string]string // contents by namespace name; nil until the first write
}

// write updates the files to match t and the host's search domains. Files are rewritten in place,
// so that processes that have one open see the change.
func (r *resolvFiles) write(t *zone.Table, search []string) (err error) {
	if r.written == nil {
		r.written = r.findExisting()
	}

	want := make(map[string]string, len(r.written))
	for _, client := range t.Clients() {
		if client.ManagedNS != "" {
			want[client.ManagedNS] = resolvText(client, search)
		}
	}

	for name := range r.written {
		if want[name] == "" {
			err = errors.Join(err, r.remove(name))
		}
	}
	for name, text := range want {
		if r.written[name] != text {
			err = errors.Join(err, r.put(name, text))
		}
	}
	return err
}

// resolvText returns a client's resolv.conf. The host's search domains follow heddle's, unless the
// client has no egress and so could not resolve them.
func resolvText(client *zone.Client, search []string) string {
	if client.Internal() {
		search = nil
	}

	text := make([]byte, 0, 256)
	text = append(text, resolvHeader+client.ManagedNS+"; it changes with its networks\n"...)
	text = append(text, searchLine(search)...)
	text = append(text, '\n')

	// List the first server of each family, starting with IPv4.
	servers := client.Servers()
	for _, v4 := range []bool{true, false} {
		for _, server := range servers {
			if server.Is4() == v4 {
				text = append(text, "nameserver "...)
				text = server.AppendTo(text)
				text = append(text, '\n')
				break
			}
		}
	}
	return string(text)
}

// Older versions of glibc accept six search domains, and musl accepts lines of 255 bytes including
// the newline.
const (
	maxSearch     = 6
	maxSearchLine = 255
)

// searchLine returns a search line with heddle's domain and as many of the host's as fit.
func searchLine(hostDomains []string) string {
	domains := []string{zone.Domain}
	line := "search " + zone.Domain
	for _, domain := range hostDomains {
		if len(domains) == maxSearch || len(line)+len(" "+domain+"\n") > maxSearchLine {
			break
		}
		isSame := func(s string) bool { return strings.EqualFold(s, domain) }
		if !slices.ContainsFunc(domains, isSame) {
			domains = append(domains, domain)
			line += " " + domain
		}
	}
	return line
}

func (r *resolvFiles) path(name string) string { return filepath.Join(r.dir, name, "resolv.conf") }

// findExisting returns the files that a previous daemon wrote, and removes the directories that its
// crash left empty.
func (r *resolvFiles) findExisting() map[string]string {
	all := map[string]string{}
	entries, _ := os.ReadDir(r.dir)
	for _, e := range entries {
		if text, isOurs, _ := ownfile.Read(r.path(e.Name()), resolvHeader); isOurs {
			all[e.Name()] = text
		} else {
			ownfile.RemoveEmptyDir(filepath.Join(r.dir, e.Name()))
		}
	}
	ownfile.RemoveEmptyDir(r.dir)
	return all
}

// put writes a namespace's file, unless it exists and is not heddle's.
func (r *resolvFiles) put(name, text string) error {
	if _, isOurs, err := ownfile.Read(r.path(name), resolvHeader); err == nil && !isOurs {
		r.written[name] = text
		return nil
	}

	if err := ownfile.MkdirAll(filepath.Dir(r.path(name))); err != nil {
		return fmt.Errorf("failed to write a workload's resolv.conf: %w", err)
	}
	if err := ownfile.Write(r.path(name), text, 0o644); err != nil {
		if _, statErr := os.Stat(r.path(name)); statErr == nil {
			r.written[name] = "" // a later pass completes or removes it
		}
		return fmt.Errorf("failed to write a workload's resolv.conf: %w", err)
	}
	r.written[name] = text
	return nil
}

// remove deletes a namespace's file, if it is heddle's.
func (r *resolvFiles) remove(name string) error {
	if text, isOurs, _ := ownfile.Read(r.path(name), resolvHeader); isOurs {
		if text != "" && isNearlyFull(r.dir) {
			return fmt.Errorf("keeping %s in case its workload restarts, because the disk is full; free some disk space", r.path(name))
		}
		if err := os.Remove(r.path(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("failed to remove a workload's resolv.conf: %w", err)
		}
		for _, dir := range []string{filepath.Dir(r.path(name)), r.dir} {
			_ = os.Remove(dir) // fails if it is not empty
		}
	}
	delete(r.written, name)
	return nil
}

// isNearlyFull reports whether a file that is removed from dir might not fit again.
func isNearlyFull(dir string) bool {
	const margin = 64 // blocks or inodes
	var st syscall.Statfs_t
	if syscall.Statfs(dir, &st) != nil {
		return false
	}
	return st.Blocks > 0 && st.Bavail < margin || st.Files > 0 && st.Ffree < margin
}
