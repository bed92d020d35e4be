package metrics

var (
	answers  = durations("name_answer", "Time to answer workloads' DNS queries, by the source of the answer: \"heddle\", or \"others\" for upstream resolvers.", "source")
	failures = counter("name_failures", "Failed DNS queries from workloads: \"partial\" while this node's records are incomplete, \"unanswered\" by the upstream resolvers, or over the per-workload \"limit\".", "reason")
)

// readDNS collects the DNS server's metrics.
func (r *scrape) readDNS(n Node) {
	q := n.Resolver.Stats()
	r.addHistogram(answers, q.Own, "heddle")
	r.addHistogram(answers, q.Forwarded, "others")
	r.add(failures, float64(q.Partial), "partial")
	r.add(failures, float64(q.Unanswered), "unanswered")
	r.add(failures, float64(q.Dropped), "limit")
}
