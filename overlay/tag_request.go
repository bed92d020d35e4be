package overlay

import (
	"cmp"
	"slices"
)

// TagRequest changes the tags of a running workload on this node, in one network, or in all of its
// networks if Network is empty. The workload keeps its addresses.
type TagRequest struct {
	Name    string   `json:"name"`
	Network string   `json:"network,omitempty"` // name, ID or ID prefix
	Add     []string `json:"add,omitempty"`
	Remove  []string `json:"remove,omitempty"`
}

// Validate runs the checks that do not depend on the workload.
func (r TagRequest) Validate() error {
	if err := cmp.Or(ValidateName("workload", r.Name), ValidateTags(r.Add), ValidateTags(r.Remove)); err != nil {
		return err
	}
	if len(r.Add)+len(r.Remove) == 0 {
		return Errorf(Invalid, "no tags specified for workload %s; use --tag-add or --tag-rm", r.Name)
	}

	for _, tag := range r.Add {
		if slices.Contains(r.Remove, tag) {
			return Errorf(Invalid, "cannot both add and remove tag %s; omit one", tag)
		}
	}
	return nil
}

// Apply returns the tags after the change, sorted.
func (r TagRequest) Apply(tags []string) []string {
	isRemoved := func(tag string) bool { return slices.Contains(r.Remove, tag) }
	return SortTags(slices.DeleteFunc(slices.Concat(tags, r.Add), isRemoved))
}

// TagReply is the response to a completed change of tags. This node enforces the new tags, and so do
// all other participants that are not in Silent.
type TagReply struct {
	Endpoints []Endpoint `json:"endpoints"`
	Silent    []string   `json:"silent,omitempty"` // participants that did not acknowledge in time
	Warnings  []string   `json:"warnings,omitempty"`
}
