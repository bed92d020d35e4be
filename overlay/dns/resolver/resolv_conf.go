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

	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// netnsEtc has the files that `ip netns exec NAME` shows in place of those in /etc (ip-netns(8)).
const netnsEtc = "/etc/netns"

// resolvMark begins the files that heddle writes. Others' are left alone.
const resolvMark = "# by heddle for workload "

// resolvFiles are the resolv.conf(5) of the namespaces that heddle has made.
type resolvFiles struct {
	dir     string
	written map[string]string // nil before the first look
}

// write makes the files those of a table and of a host that searches in domains. One that a program
// has open changes under its eyes.
func (r *resolvFiles) write(t *zone.Table, search []string) (err error) {
	if r.written == nil {
		r.written = r.find()
	}
	want := map[string]string{}
	for _, a := range t.Askers() {
		if a.Make != "" {
			want[a.Make] = resolvText(a, search)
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

// resolvText sends a workload to where it asks. It searches in the host's domains after heddle's
// own, unless it can't get out: then nobody knows them.
func resolvText(a *zone.Asker, search []string) string {
	if a.Internal() {
		search = nil
	}
	text := fmt.Sprintf("%s%s; it changes with its networks\n%s\n", resolvMark, a.Make,
		searchLine(search))
	for _, four := range []bool{true, false} {
		for _, at := range a.Servers() {
			if at.Is4() == four {
				text += fmt.Sprintf("nameserver %s\n", at)
				break
			}
		}
	}
	return text
}

// What resolvers take: older ones of glibc six domains, and musl no line with more bytes, its end
// included.
const (
	maxSearch     = 6
	maxSearchLine = 255
)

// searchLine has heddle's domain, and as many of a host's as all resolvers take.
func searchLine(host []string) string {
	all := []string{zone.Domain}
	line := "search " + zone.Domain
	for _, domain := range host {
		same := func(s string) bool { return strings.EqualFold(s, domain) }
		if len(all) == maxSearch || len(line)+len(" "+domain+"\n") > maxSearchLine {
			break
		}
		if !slices.ContainsFunc(all, same) {
			all = append(all, domain)
			line += " " + domain
		}
	}
	return line
}

func (r *resolvFiles) path(name string) string { return filepath.Join(r.dir, name, "resolv.conf") }

// find reads what an earlier daemon has written.
func (r *resolvFiles) find() map[string]string {
	all := map[string]string{}
	paths, _ := filepath.Glob(r.path("*"))
	for _, path := range paths {
		if b, err := os.ReadFile(path); err == nil && strings.HasPrefix(string(b), resolvMark) {
			all[filepath.Base(filepath.Dir(path))] = string(b)
		}
	}
	return all
}

func (r *resolvFiles) put(name, text string) error {
	if b, err := os.ReadFile(r.path(name)); err == nil &&
		!strings.HasPrefix(string(b), resolvMark) {
		r.written[name] = text // somebody else's
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(r.path(name)), 0o755); err != nil {
		return fmt.Errorf("write a workload's resolv.conf: %w", err)
	}
	if err := os.WriteFile(r.path(name), []byte(text), 0o644); err != nil {
		return fmt.Errorf("write a workload's resolv.conf: %w", err)
	}
	r.written[name] = text
	return nil
}

func (r *resolvFiles) remove(name string) error {
	if b, err := os.ReadFile(r.path(name)); err == nil && strings.HasPrefix(string(b), resolvMark) {
		if err := os.Remove(r.path(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("remove a workload's resolv.conf: %w", err)
		}
		for _, dir := range []string{filepath.Dir(r.path(name)), r.dir} {
			_ = os.Remove(dir) // it stays where something is in it
		}
	}
	delete(r.written, name)
	return nil
}
