import json, sys

from django.contrib.auth.models import AnonymousUser, User
from machina.apps.forum.models import Forum
from machina.apps.forum_conversation.models import Post, Topic
from machina.apps.forum_permission.shortcuts import assign_perm

forum = Forum.objects.create(name="Reviews", type=Forum.FORUM_POST)
for permission in ("can_see_forum", "can_read_forum"):
    assign_perm(permission, AnonymousUser(), forum)
for item in json.load(sys.stdin):
    fields = {"subject": item["title"], "poster": User.objects.get_or_create(username=item["author"])[0]}
    topic = Topic.objects.create(forum=forum, type=Topic.TOPIC_POST, status=Topic.TOPIC_UNLOCKED, **fields)
    Post.objects.create(topic=topic, content="\n\n".join(item["paragraphs"]), **fields)
    date = f"{item['date']} 12:00Z"
    topic.posts.update(created=date)
    Topic.objects.filter(pk=topic.pk).update(created=date, last_post_on=date)
