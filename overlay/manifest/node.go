package manifest

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// node is a [[node]] table. A node's other labels are left alone, because other commands and other
// owners label nodes too.
type node struct {
	name   string
	labels map[string]string
}

var nodeKind = kind[node]{
	table: "node", noun: "node", limit: 1000, identity: []string{"name"},
	keys: []key[node]{
		valueKey("name", text, func(n *node) *string { return &n.name }, parseName("node")),
		labelKey(func(n *node) *map[string]string { return &n.labels }),
	},
	remedies: map[string]string{
		"role":         "change a role with `heddle node promote` or `heddle node demote`",
		"availability": "change it with `heddle node update --availability`",
	},
}

// planNodeLabels sets the declared labels, and records those that it adds or takes over.
func (p *planner) planNodeLabels() {
	for _, name := range sortedKeys(p.nodes) {
		d := p.nodes[name]
		if p.skipsNode(name, "its [[node]] table") || p.add(p.checkNode(d.table, "name", name)) {
			continue
		}

		have := p.current.nodes[name].Labels
		owned := ownedKeysByOwner(have)
		transfers := p.claimLabels(d.value, have, owned)
		set := changedValues(have, d.value.labels)
		if len(set)+len(transfers) == 0 {
			continue
		}

		c, err := p.relabelNode(name, overlay.NodeUpdate{Labels: set}, owned)
		if err != nil {
			p.add(d.errorf("label", "%w, including those in which apply records what it has created", err))
			continue
		}
		c.Diff = append(c.Diff, transfers...)
		p.schedule(c)
	}
}

// claimLabels updates owned with the declared labels that are new or taken over, and returns the diff of the
// latter.
func (p *planner) claimLabels(want node, have map[string]string, owned map[string][]string) (diff []string) {
	ownerOf := map[string]string{}
	for _, owner := range append(sortedKeys(owned), p.owner) {
		for _, key := range owned[owner] {
			ownerOf[key] = owner
		}
	}

	for _, key := range sortedKeys(want.labels) {
		_, exists := have[key]
		from := ownerOf[key]
		if exists && !p.takesOver(fmt.Sprintf("label %s of node %s", key, want.name), from, errManagersOnly) {
			continue
		}

		owned[p.owner] = append(owned[p.owner], key)
		if from != "" {
			owned[from] = without(owned[from], []string{key})
			diff = append(diff, fmt.Sprintf("- owner %s of label %s", from, key))
		}
		if exists {
			diff = append(diff, fmt.Sprintf("+ owner %s of label %s", p.owner, key))
		}
	}
	return diff
}

func (p *planner) pruneNodeLabels() {
	for _, name := range sortedKeys(p.current.nodes) {
		owned := ownedKeys(p.owner, p.current.nodes[name].Labels)
		drop := without(owned, sortedKeys(p.nodes[name].value.labels))
		if len(drop) == 0 {
			continue
		}
		if !p.Prune {
			p.orphans = append(p.orphans, "labels of node "+name)
			continue
		}

		c, err := p.relabelNode(name, overlay.NodeUpdate{DropLabels: drop}, map[string][]string{p.owner: without(owned, drop)})
		p.add(err)
		p.schedule(c)
	}
}

// relabelNode returns the change that makes an update and, with it, records the keys of each owner in owned.
func (p *planner) relabelNode(name string, u overlay.NodeUpdate, owned map[string][]string) (Change, error) {
	n := p.current.nodes[name]
	for _, owner := range sortedKeys(owned) {
		record := recordKeys(owner, owned[owner])
		for i := len(record); n.Labels[recordLabel(owner, i)] != ""; i++ {
			u.DropLabels = append(u.DropLabels, recordLabel(owner, i))
		}
		maps.Copy(record, u.Labels)
		u.Labels = record
	}

	next, err := overlay.Relabelled(n.Labels, u.DropLabels, u.Labels)
	diff := nodeKind.diff(node{labels: n.Labels}, node{labels: next})
	n.Labels = next
	p.current.nodes[name] = n

	return nodeKind.change(Update, name, diff, requests(errManagersOnly, overlay.Step{Ref: string(n.ID), UpdateNode: &u})), err
}

// recordSize is the longest value of a label. A longer record continues in another label.
const recordSize = 256

// recordLabel returns the key of the label that holds a part of the owner's record.
func recordLabel(owner string, part int) string {
	if part == 0 {
		return overlay.LabelOwnedKeys + owner
	}
	return fmt.Sprintf("%s%s/%d", overlay.LabelOwnedKeys, owner, part+1)
}

// recordKeys returns the labels that list the owned keys.
func recordKeys(owner string, owned []string) map[string]string {
	var escaped []string
	for _, key := range slices.Sorted(slices.Values(owned)) {
		escaped = append(escaped, url.QueryEscape(key))
	}

	record := map[string]string{}
	for part := range slices.Chunk([]byte(strings.Join(escaped, ",")), recordSize) {
		record[recordLabel(owner, len(record))] = string(part)
	}
	return record
}

// ownedKeys returns the keys of the labels that the owner has added to a node, and that it still has.
func ownedKeys(owner string, labels map[string]string) (owned []string) {
	record := ""
	for i := 0; labels[recordLabel(owner, i)] != ""; i++ {
		record += labels[recordLabel(owner, i)]
	}

	for escaped := range strings.SplitSeq(record, ",") {
		key, _ := url.QueryUnescape(escaped) // empty if malformed
		if _, exists := labels[key]; exists {
			owned = append(owned, key)
		}
	}
	return owned
}

// ownedKeysByOwner returns the ownedKeys of each owner that a node has a record of.
func ownedKeysByOwner(labels map[string]string) map[string][]string {
	owned := map[string][]string{}
	for key := range labels {
		if owner, ok := strings.CutPrefix(key, overlay.LabelOwnedKeys); ok && !strings.Contains(owner, "/") {
			owned[owner] = ownedKeys(owner, labels)
		}
	}
	return owned
}
