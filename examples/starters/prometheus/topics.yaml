# Remote write stores each sample here. The results of the jobs keep the history for longer.
topic: samples
configs: { compression.type: gzip, retention.ms: 172800000, segment.ms: 21600000 }
