"""Creates the topics of the platform: python create_topics.py"""

from confluent_kafka.admin import AdminClient, NewTopic

from events import CLUSTER, DEAD_LETTERS, PATIENTS

RETENTION_DAYS = {PATIENTS: 90, DEAD_LETTERS: 90}

admin = AdminClient(CLUSTER)
topics = [
    NewTopic(name, 12, 3, config={"min.insync.replicas": "2", "retention.ms": str(days * 86_400_000)})
    for name, days in RETENTION_DAYS.items()
]
for name, creation in admin.create_topics(topics).items():
    creation.result()
    print(f"created {name}")
