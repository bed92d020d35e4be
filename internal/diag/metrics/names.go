package metrics

var (
	answers  = durations("name_answer", "Time to answer workloads' questions for names, by who knew: \"heddle\", or \"others\" that it has asked.", "source")
	failures = counter("name_failures", "Workloads' questions for names without a useful answer: \"partial\" while this node does not know all names yet, \"unanswered\" by other name servers, \"limit\" above what one workload may ask.", "reason")
)

// readNames reads what became of workloads' questions.
func (r *reading) readNames(n Node) {
	q := n.Resolver.Questions()
	r.addTook(answers, q.Own, "heddle")
	r.addTook(answers, q.Others, "others")
	r.add(failures, float64(q.Partial), "partial")
	r.add(failures, float64(q.Unanswered), "unanswered")
	r.add(failures, float64(q.Dropped), "limit")
}
