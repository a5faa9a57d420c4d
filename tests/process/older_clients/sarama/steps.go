package main

import (
	"context"
	"regexp"
	"time"

	"github.com/Shopify/sarama"
)

var (
	topic       = name + "-orders"
	group       = name + "-readers"
	values      = []string{"apple", "pear", "plum"}
	retentionMs = "86400000"
	aclFilter   = sarama.AclFilter{
		ResourceType:              sarama.AclResourceTopic,
		ResourceName:              &topic,
		ResourcePatternTypeFilter: sarama.AclPatternLiteral,
		Operation:                 sarama.AclOperationAny,
		PermissionType:            sarama.AclPermissionAny,
	}
)

var steps = []struct {
	name string
	run  func(sarama.ClusterAdmin)
}{
	{"connect", func(admin sarama.ClusterAdmin) {
		brokers, _, err := admin.DescribeCluster()
		check(err)
		expect(len(brokers), 1)
	}},
	{"create_topic", func(admin sarama.ClusterAdmin) {
		check(admin.CreateTopic(topic, &sarama.TopicDetail{NumPartitions: 1, ReplicationFactor: 1}, false))
		eventually(func() bool { return partitions(admin) == 1 })
	}},
	{"list_topics", func(admin sarama.ClusterAdmin) {
		expect(must(admin.ListTopics())[topic].NumPartitions, 1)
	}},
	{"produce", func(sarama.ClusterAdmin) {
		producer := must(sarama.NewSyncProducer(addresses, newConfig()))
		defer producer.Close()
		for index, value := range values {
			message := sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(value)}
			_, offset, err := producer.SendMessage(&message)
			check(err)
			expect(offset, int64(index))
		}
	}},
	{"consume_in_group", func(sarama.ClusterAdmin) {
		consume(group, []string{topic}, time.Hour)
	}},
	{"commit_without_retention", func(sarama.ClusterAdmin) {
		consume(name+"-defaults", []string{topic}, 0)
	}},
	// Sarama has no subscriptions by pattern, so applications match the topics themselves.
	{"consume_by_pattern", func(admin sarama.ClusterAdmin) {
		var matching []string
		for _, found := range must(admin.DescribeTopics(nil)) {
			if must(regexp.MatchString("^"+name+"-ord.*", found.Name)) {
				matching = append(matching, found.Name)
			}
		}
		consume(name+"-matchers", matching, time.Hour)
	}},
	{"list_consumer_groups", func(admin sarama.ClusterAdmin) {
		expect(must(admin.ListConsumerGroups())[group], "consumer")
	}},
	{"describe_consumer_groups", func(admin sarama.ClusterAdmin) {
		expect(must(admin.DescribeConsumerGroups([]string{group}))[0].State, "Empty")
	}},
	{"list_consumer_group_offsets", func(admin sarama.ClusterAdmin) {
		offsets := must(admin.ListConsumerGroupOffsets(group, nil))
		expect(offsets.GetBlock(topic, 0).Offset, int64(len(values)))
	}},
	{"remove_member_from_consumer_group", func(admin sarama.ClusterAdmin) {
		response := must(admin.RemoveMemberFromConsumerGroup(group, []string{"absent"}))
		expect(response.Members[0].Err, sarama.ErrUnknownMemberId)
	}},
	{"delete_consumer_group_offset", func(admin sarama.ClusterAdmin) {
		check(admin.DeleteConsumerGroupOffset(name+"-matchers", topic, 0))
	}},
	{"delete_consumer_group", func(admin sarama.ClusterAdmin) {
		check(admin.DeleteConsumerGroup(group))
	}},
	{"alter_config", func(admin sarama.ClusterAdmin) {
		entries := map[string]*string{"retention.ms": &retentionMs}
		check(admin.AlterConfig(sarama.TopicResource, topic, entries, false))
		eventually(func() bool { return topicConfig(admin, "retention.ms") == retentionMs })
	}},
	{"incremental_alter_config", func(admin sarama.ClusterAdmin) {
		entries := map[string]sarama.IncrementalAlterConfigsEntry{"segment.ms": {Value: &retentionMs}}
		check(admin.IncrementalAlterConfig(sarama.TopicResource, topic, entries, false))
		eventually(func() bool { return topicConfig(admin, "segment.ms") == retentionMs })
	}},
	{"acls", func(admin sarama.ClusterAdmin) {
		resource := sarama.Resource{
			ResourceType: sarama.AclResourceTopic, ResourceName: topic, ResourcePatternType: sarama.AclPatternLiteral,
		}
		acl := sarama.Acl{
			Principal: "User:bob", Host: "*", Operation: sarama.AclOperationRead, PermissionType: sarama.AclPermissionAllow,
		}
		check(admin.CreateACL(resource, acl))
		eventually(func() bool { return len(must(admin.ListAcls(aclFilter))) == 1 })
		expect(must(admin.DeleteACL(aclFilter, false))[0].Acl, acl)
	}},
	{"user_scram_credentials", func(admin sarama.ClusterAdmin) {
		sha256 := sarama.SCRAM_MECHANISM_SHA_256
		upserts := []sarama.AlterUserScramCredentialsUpsert{
			{Name: name, Mechanism: sha256, Iterations: 4096, Salt: []byte("salt"), Password: []byte("secret")},
		}
		check(must(admin.UpsertUserScramCredentials(upserts))[0].ErrorCode)
		eventually(func() bool {
			return len(must(admin.DescribeUserScramCredentials([]string{name}))[0].CredentialInfos) == 1
		})
		deletions := []sarama.AlterUserScramCredentialsDelete{{Name: name, Mechanism: sha256}}
		check(must(admin.DeleteUserScramCredentials(deletions))[0].ErrorCode)
	}},
	{"client_quotas", func(admin sarama.ClusterAdmin) {
		entity := []sarama.QuotaEntityComponent{{EntityType: sarama.QuotaEntityUser, Name: name}}
		check(admin.AlterClientQuotas(entity, sarama.ClientQuotasOp{Key: "producer_byte_rate", Value: 1e6}, false))
		filter := []sarama.QuotaFilterComponent{{EntityType: sarama.QuotaEntityUser, Match: name}}
		eventually(func() bool { return len(must(admin.DescribeClientQuotas(filter, true))) == 1 })
	}},
	{"partition_reassignments", func(admin sarama.ClusterAdmin) {
		check(admin.AlterPartitionReassignments(topic, [][]int32{{must(admin.Controller()).ID()}}))
		expect(len(must(admin.ListPartitionReassignments(topic, []int32{0}))), 0)
	}},
	{"describe_log_dirs", func(admin sarama.ClusterAdmin) {
		expect(len(must(admin.DescribeLogDirs([]int32{must(admin.Controller()).ID()}))), 1)
	}},
	{"delete_records", func(admin sarama.ClusterAdmin) {
		check(admin.DeleteRecords(topic, map[int32]int64{0: 1}))
	}},
	{"create_partitions", func(admin sarama.ClusterAdmin) {
		check(admin.CreatePartitions(topic, 2, nil, false))
		eventually(func() bool { return partitions(admin) == 2 })
	}},
	{"delete_topic", func(admin sarama.ClusterAdmin) {
		check(admin.DeleteTopic(topic))
		eventually(func() bool { return partitions(admin) == 0 })
	}},
}

func partitions(admin sarama.ClusterAdmin) int {
	return len(must(admin.DescribeTopics([]string{topic}))[0].Partitions)
}

func topicConfig(admin sarama.ClusterAdmin, key string) string {
	resource := sarama.ConfigResource{Type: sarama.TopicResource, Name: topic, ConfigNames: []string{key}}
	return must(admin.DescribeConfig(resource))[0].Value
}

// consume reads all values in a group, and commits. The retention of the offsets decides the
// version of OffsetCommit: 1 for the default of 0, and otherwise 2.
func consume(group string, topics []string, retention time.Duration) {
	config := newConfig()
	config.Consumer.Offsets.Retention = retention
	consumer := must(sarama.NewConsumerGroup(addresses, group, config))
	defer consumer.Close()
	ctx, cancel := context.WithTimeout(context.Background(), deadline)
	defer cancel()
	handler := &reader{}
	check(consumer.Consume(ctx, topics, handler))
	expect(handler.values, values)

	admin := must(sarama.NewClusterAdmin(addresses, config))
	defer admin.Close()
	offsets := must(admin.ListConsumerGroupOffsets(group, map[string][]int32{topic: {0}}))
	if offsets.GetBlock(topic, 0).Offset != int64(len(values)) {
		select {
		case err := <-consumer.Errors():
			panic(err)
		case <-ctx.Done():
			panic("the offset was not committed")
		}
	}
}

type reader struct{ values []string }

func (*reader) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (*reader) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (r *reader) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		r.values = append(r.values, string(message.Value))
		session.MarkMessage(message, "")
		if len(r.values) == len(values) {
			session.Commit()
			break
		}
	}
	return nil
}
