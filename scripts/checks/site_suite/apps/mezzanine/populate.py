import json, sys

from django.contrib.auth.models import User
from mezzanine.blog.models import BlogPost
from mezzanine.pages.models import RichTextPage

# The menu of pages is between a post's heading and its byline.
for title in ("Blog", "About", "Team", "History", "Shipping", "Returns", "Wholesale", "Press", "Jobs", "Terms"):
    RichTextPage.objects.create(title=title, content=f"<p>{title} will follow soon.</p>")
for post in json.load(sys.stdin):
    first_name, last_name = post["author"].split()
    user, _ = User.objects.get_or_create(username=last_name[:3].strip("'"), first_name=first_name, last_name=last_name)
    content = "".join(f"<p>{paragraph}</p>" for paragraph in post["paragraphs"])
    BlogPost.objects.create(title=post["title"], user=user, content=content, publish_date=f"{post['date']} 12:00Z")
